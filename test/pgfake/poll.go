package pgfake

import (
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/outbox"
)

// polled registers the statements of a relay that reads the table.
func (s *Server) polled() {
	const int4, int8, text, boolean = pgtype.Int4OID, pgtype.Int8OID, pgtype.TextOID, pgtype.BoolOID
	pid := []Column{{"pg_backend_pid", int4}}
	s.Handle(Statement{
		Match: func(sql string) bool {
			return strings.Contains(sql, "pg_try_advisory_lock(") && strings.Contains(sql, "pg_backend_pid()")
		},
		Columns: []Column{{"pg_try_advisory_lock", boolean}, pid[0]},
		Run: func(c *Call) ([][]any, error) {
			rows, err := advisory(c, func(key int64) bool { return s.tryLock(c.Conn, key) })
			if err != nil {
				return nil, err
			}
			return [][]any{{rows[0][0], int32(c.Conn.pid)}}, nil
		},
	})

	s.Handle(Statement{
		Match:   Tagged("free"),
		Columns: []Column{{"case", boolean}},
		Run: func(c *Call) ([][]any, error) {
			return advisory(c, func(key int64) bool { return s.tryLock(c.Conn, key) && s.unlock(c.Conn, key) })
		},
	})

	s.Handle(Statement{
		Match:   func(sql string) bool { return bare(sql) == "SELECT pg_backend_pid()" },
		Columns: pid,
		Run:     func(c *Call) ([][]any, error) { return [][]any{{int32(c.Conn.pid)}}, nil },
	})

	s.Handle(Statement{
		Match:   Tagged("index"),
		Columns: []Column{{"QUERY PLAN", pgtype.JSONOID}},
		Run:     func(*Call) ([][]any, error) { return [][]any{{`[{"Plan": {"Node Type": "Index Scan"}}]`}}, nil },
	})

	s.Handle(Statement{ // there is no NOTIFY trigger
		Match: Tagged("trigger"), Params: []uint32{pgtype.OIDOID},
		Columns: []Column{{"exists", boolean}},
		Run:     func(*Call) ([][]any, error) { return [][]any{{false}}, nil },
	})

	s.Handle(Statement{
		Match: Tagged("poll"), Params: []uint32{s.cfg.Keys.array(), int8, int8, pgtype.UUIDArrayOID, s.cfg.Keys.array()},
		Describe: projecting(Column{"large", boolean}, pid[0], Column{"mark", text}, Column{"filled", boolean}, Column{"number", int8}), Run: s.poll,
	})
}

// printed is a value as the server prints it.
type printed []byte

var largeLimit = regexp.MustCompile(`> (\d+) as walrelay_large`)

// poll returns the next batch of pending rows, without the excluded ones and within the row and byte
// limits.
func (s *Server) poll(c *Call) ([][]any, error) {
	var ids, only []int64
	var events [][16]byte
	var limit, bytes int64
	var paused []string
	args := []any{&ids, &limit, &bytes, &events, &only}[:c.NArgs()]
	if targetsDeadLetters(c.SQL) { // $5 lists the paused topics, whatever the type of the row ids
		if err := c.Conn.types.Scan(pgtype.TextArrayOID, c.formats[4], c.args[4], &paused); err != nil {
			return nil, err
		}
		args = args[:4]
	}

	floor := []int64{math.MinInt64}
	floored := strings.Contains(c.SQL, "relfilenode::bigint = ($5")
	if floored { // $5 holds the lowest id and the filenode of its sequence
		if err := c.Conn.types.Scan(pgtype.Int8ArrayOID, c.formats[4], c.args[4], &floor); err != nil {
			return nil, err
		}
		if floor[1] != int64(sequenceOID) {
			floor[0] = math.MinInt64
		}
		args = args[:4]
	}

	for i, dst := range args {
		if err := c.Scan(i, dst); err != nil {
			return nil, err
		}
	}

	m := largeLimit.FindStringSubmatch(c.SQL)
	if m == nil {
		return nil, &Error{Code: "42601", Message: "pgfake finds no limit of a row in: " + c.SQL}
	}

	large, err := strconv.Atoi(m[1])
	if err != nil {
		return nil, err
	}
	if err := s.await(c); err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	without := make(map[outbox.EventID]int64, len(ids))
	for i, id := range ids {
		without[events[i]] = id
	}

	slices.Sort(only)
	var rows [][]any
	total := int64(0)
	table := s.tableOIDLocked()
	from := s.table.open(true)
	if targetsDeadLetters(c.SQL) {
		table = deadLettersOID
		from = s.unblockedLocked(c, paused)
		only = nil
	} else {
		s.history.Polls = append(s.history.Polls, c.Conn.activity())
	}

	owns := c.shard()
	columns := projectionOf(c.SQL)
	for r := range from {
		if without[r.EventID] == r.ID || r.ID < floor[0] || !owns(r.key()) {
			continue
		}
		if _, requested := slices.BinarySearch(only, r.ID); len(args) == 5 && !requested {
			continue
		}
		if int64(len(rows)) == limit || total >= bytes {
			break
		}

		size := columns.size(r)
		total += int64(size + columns.otherSize(r))
		rows = append(rows, append(columns.values(c.Conn, r, size > large), size > large, int32(c.Conn.pid), markOf(table), total >= bytes, int64(len(rows)+1)))
	}
	return rows, nil
}

// markOf returns the fingerprint by which the relay detects a changed table.
func markOf(table uint32) string { return strconv.FormatUint(uint64(table), 10) }
