package pgfake

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgtype"
)

// Catalog holds the server settings and catalog state visible to the relay. The zero value is a
// correctly configured server.
type Catalog struct {
	WALLevel        string // "": logical
	Recovery        bool
	TableGone       bool
	TableOID        uint32 // overrides Config.TableOID unless 0
	NoPublication   bool
	NoInserts       bool   // the publication does not publish inserts
	RowFilter       string // the publication's WHERE clause
	MissingColumns  []string
	Standbys        string // synchronous_standby_names
	SafeWALSize     *int64 // nil: max_slot_wal_keep_size is not set
	KeepSize        int64  // max_slot_wal_keep_size; used only if SafeWALSize is set
	StateTable      bool   // there is a table walrelay_state
	DeadLetterTable bool   // there is a dead-letter table
}

// Change calls f to modify the catalog, with the server locked.
func (s *Server) Change(f func(*Catalog)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f(&s.catalog)
}

const pgLSN = 3220 // OID of type pg_lsn, which pgtype does not define

// relay registers the statements that the relay sends, each by its tag. Their columns are those of
// the relay's own SQL.
func (s *Server) relay() {
	const (
		text, boolean, oid, int8 = pgtype.TextOID, pgtype.BoolOID, pgtype.OIDOID, pgtype.Int8OID
	)

	s.Handle(Statement{
		Match: Tagged("server"),
		Columns: []Column{{"version", pgtype.Int4OID}, {"database", text}, {"recovery", boolean}, {"wal_level", text}, {"started", text},
			{"oid", oid}, {"relkind", text}, {"logged", boolean}, {"may_use", boolean}, {"may_select", boolean}, {"may_mark", boolean}, {"may_lock", boolean},
			{"may_delete", boolean}, {"indexed", pgtype.TextArrayOID}, {"hidden", pgtype.TextArrayOID}, {"row_security", boolean}, {"child", text},
			{"own_marks", pgtype.TextArrayOID}, {"others", pgtype.TextArrayOID}, {"indexes", pgtype.OIDArrayOID}, {"row_checks", boolean}},
		Run: s.serverInfo,
	})

	s.Handle(Statement{ // the outbox has an index on pending rows
		Match:   Tagged("access"),
		Columns: []Column{{"ordered", boolean}, {"indexed", boolean}, {"large", boolean}, {"hot", boolean}, {"sequence", oid}, {"epoch", text}},
		Run:     func(*Call) ([][]any, error) { return [][]any{{true, true, false, false, s.orderedSequence(), ""}}, nil },
	})

	// The relay tests whether it can update the outbox. Here it always can.
	s.Handle(Statement{Match: Tagged("trial"), Run: command("UPDATE 0")})
	s.Handle(Statement{
		Match:   Tagged("shape"),
		Columns: []Column{{"mark", text}, {"rowfilter", text}, {"zone", text}, {"offset", pgtype.Int4OID}},
		Run: func(*Call) ([][]any, error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			return [][]any{{markOf(s.tableOIDLocked()), "", "UTC", int32(0)}}, nil
		},
	})

	s.Handle(Statement{
		Match: Tagged("columns"), Params: []uint32{oid},
		Columns: []Column{{"attname", text}, {"type", oid}},
		Run:     s.columnsInfo,
	})

	s.Handle(Statement{
		Match: Tagged("types"), Params: []uint32{oid},
		Columns: []Column{{"attname", text}, {"type", text}, {"attnotnull", boolean}, {"operator_schema", text}, {"operand_type", text}},
		Run:     s.typesInfo,
	})

	s.Handle(Statement{
		Match: Tagged("definitions"), Params: []uint32{oid},
		Columns: []Column{{"attname", text}, {"type", oid}, {"modifier", pgtype.Int4OID}, {"required", boolean},
			{"default", text}, {"labels", pgtype.TextArrayOID}},
		Run: s.definitionsInfo,
	})

	s.Handle(Statement{Match: Tagged("value"), Columns: []Column{{"value", text}}, Run: valueInfo})
	nothing := func(*Call) ([][]any, error) { return nil, nil }
	s.Handle(Statement{ // there are no other outboxes
		Match: Tagged("outboxes"), Columns: []Column{{"nspname", text}, {"relname", text}, {"letters", boolean}}, Run: nothing,
	})

	s.Handle(Statement{Match: Tagged("led-by"), Params: []uint32{pgtype.Int4OID, int8, oid}, Columns: []Column{{"table", text}},
		Run: func(*Call) ([][]any, error) { return [][]any{{""}}, nil }})
	s.Handle(Statement{Match: Tagged("times"), Params: []uint32{oid, text, text}, Columns: []Column{{"attname", text}}, Run: nothing})
	s.Handle(Statement{Match: Tagged("names"), Columns: []Column{{"pubname", text}}, Run: nothing})

	s.Handle(Statement{
		Match:   Tagged("shared-slot"),
		Params:  []uint32{text, text, text, text, text},
		Columns: []Column{{"nspname", text}, {"relname", text}},
		Run:     nothing,
	})

	// The relay takes an initial snapshot only if the outbox cannot record which rows are published.
	// The fake's outbox can.
	s.Handle(Statement{Match: Tagged("snapshot-requested"), Params: []uint32{text, text}, Columns: []Column{{"exists", boolean}},
		Run: func(*Call) ([][]any, error) { return [][]any{{false}}, nil }})
	s.Handle(Statement{Match: Tagged("published"), Columns: []Column{{"schemaname", text}, {"tablename", text}}, Run: nothing})

	s.Handle(Statement{
		Match: Tagged("watch"), Params: []uint32{text, text, text, text, text, pgtype.TextArrayOID, text},
		Columns: []Column{{"oid", oid}, {"current", pgLSN}, {"publication", boolean}, {"pubinsert", boolean}, {"pubviaroot", boolean},
			{"puballtables", boolean}, {"member", boolean}, {"rowfilter", text}, {"missing", pgtype.TextArrayOID},
			{"slot", boolean}, {"plugin", text}, {"two_phase", boolean}, {"slot_database", text}, {"active_pid", pgtype.Int4OID},
			{"confirmed_flush_lsn", pgLSN}, {"restart_lsn", pgLSN}, {"wal_status", text}, {"safe_wal_size", int8},
			{"keep_size", int8}, {"invalidation_reason", text}, {"standbys", text},
			{"clock_timestamp", pgtype.TimestamptzOID}, {"version", pgtype.JSONOID}, {"recent", boolean},
			{"unlogged", pgtype.TextArrayOID}, {"child", text}, {"awaits_standbys", boolean}, {"dead_letters", oid}},
		Run: s.watchInfo,
	})

	s.Handle(Statement{ // the table is not partitioned
		Match: Tagged("layout"), Params: []uint32{text, text},
		Columns: []Column{{"oid", oid}, {"now", pgtype.TimestamptzOID}, {"owner", text}, {"superuser", boolean}, {"by_time", boolean}},
		Run:     func(*Call) ([][]any, error) { return nil, nil },
	})

	s.Handle(Statement{
		Match: Tagged("system"), Columns: []Column{{"system_identifier", text}, {"xid", text}},
		Run: func(c *Call) ([][]any, error) {
			own, err := s.runningInfo(c)
			if err != nil {
				return nil, err
			}
			return [][]any{{s.cfg.SystemID, own[0][0]}}, nil
		},
	})

	s.Handle(Statement{Match: Tagged("unmarked"), Columns: []Column{{"count", int8}}, Run: s.unmarkedInfo})
	s.Handle(Statement{Match: Tagged("confirmed"), Columns: []Column{{"confirmed_flush_lsn", pgLSN}, {"pg_backend_pid", pgtype.Int4OID}}, Run: s.confirmedInfo})
	s.Handle(Statement{Match: Tagged("publication"), Run: s.createPublication})

	s.Handle(Statement{
		Match: Tagged("writers"), Params: []uint32{pgtype.IntervalOID},
		Columns: []Column{{"xid", text}, {"pid", pgtype.Int4OID}, {"usename", text}, {"datname", text}, {"application_name", text},
			{"since", pgtype.TimestamptzOID}, {"gid", text}},
		Run: s.writersInfo,
	})

	s.Handle(Statement{ // the holder of a row lock is never known
		Match: Tagged("row-lock"), Columns: []Column{{"xid", text}},
		Run: func(*Call) ([][]any, error) { return nil, nil },
	})

	s.Handle(Statement{
		Match: Tagged("given-up"), Params: []uint32{text, text},
		Columns: []Column{{"marked", boolean}},
		Run:     s.isMarked,
	})

	s.ownTables()
	s.Handle(Statement{
		Match:   Tagged("settle"),
		Columns: []Column{{"n", int8}, {"marked", boolean}, {"snapshot", text}, {"available", boolean}},
		Run:     s.settleUntouched,
	})

	s.Handle(Statement{
		Match:   Containing("/* walrelay:settle */ /* by range */"),
		Params:  []uint32{int8, int8, pgtype.ByteaOID, pgtype.UUIDArrayOID, int8},
		Columns: []Column{{"settled", boolean}},
		Run:     settleRange,
	})

	s.Handle(Statement{Match: Containing("/* walrelay:settle */ /* by lookup */"), Columns: []Column{{"settled", boolean}}, Run: settleLookup})
}

func (s *Server) serverInfo(*Call) ([][]any, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	level := s.catalog.WALLevel
	if level == "" {
		level = "logical"
	}

	minor := map[int]int32{14: 24, 15: 19, 16: 15, 17: 11, 18: 6}[s.cfg.Major]
	row := []any{
		int32(s.cfg.Major)*10000 + minor, s.cfg.Database, s.catalog.Recovery, level, fmt.Sprint(1 + s.boots), s.tableOIDLocked(),
		"r", true, true, true, true, true, true, []string{"id"}, []string{}, false, "", []string{},
		[]string{""}, []uint32{0}, // the row id comes from a sequence
		false,
	}
	if s.catalog.TableGone {
		row[5] = uint32(0)
	}
	return [][]any{row}, nil
}

func (s *Server) tableOIDLocked() uint32 {
	if s.catalog.TableOID != 0 {
		return s.catalog.TableOID
	}
	return s.cfg.TableOID
}

func (s *Server) columnsInfo(*Call) ([][]any, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var rows [][]any
	for _, col := range s.table.shape.columns {
		rows = append(rows, []any{col.name, col.oid})
	}
	return rows, nil
}

func (s *Server) watchInfo(c *Call) ([][]any, error) {
	var name, publicationName string
	if err := errors.Join(c.Scan(1, &publicationName), c.Scan(4, &name)); err != nil {
		return nil, err
	}

	slot, exists := s.Slot(name)
	s.mu.Lock()
	defer s.mu.Unlock()

	cat := &s.catalog
	table := s.tableOIDLocked()
	publication := !cat.NoPublication
	if cat.TableGone {
		table = 0
	}

	filter := cat.RowFilter
	if id := shardNamed(name); !id.Whole() {
		filter = id.OwnsSQL(s.cfg.ShardKey.SQL)
	}

	missing := cat.MissingColumns
	if missing == nil {
		missing = []string{}
	}

	safe := int64(-1)
	keep := int64(-1)
	reason := ""
	if cat.SafeWALSize != nil {
		safe = *cat.SafeWALSize
		keep = cat.KeepSize
	}
	if s.cfg.Major >= 17 {
		reason = slot.InvalidationReason
	}

	return [][]any{{
		table, s.wal.insert.String(), publication, publication && !cat.NoInserts, publication, false,
		publication && s.table.published, filter, missing,
		exists, slot.Plugin, false, slot.Database, int32(slot.ActivePID),
		slot.ConfirmedFlushLSN.String(), slot.RestartLSN.String(), slot.WALStatus, safe, keep,
		reason, cat.Standbys, time.Now(),
		map[string]string{"name": publicationName, "members": strconv.Itoa(s.table.membership)}, s.table.membership > 0, []string{}, "", false,
		s.deadLettersOIDLocked(),
	}}, nil
}

// await waits while the application has locked the table.
func (s *Server) await(c *Call) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return c.Conn.waitLocked(func() bool { return !s.table.locked })
}

func (s *Server) unmarkedInfo(c *Call) ([][]any, error) {
	if err := s.await(c); err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if f := c.Conn.frozen; f != nil {
		return [][]any{{int64(len(c.inShard(f.open)))}}, nil
	}
	return [][]any{{int64(len(c.inShard(s.table.lowest(math.MaxInt))))}}, nil
}

var slotLiteral = regexp.MustCompile(`slot_name = '([^']*)'`)

func (s *Server) confirmedInfo(c *Call) ([][]any, error) {
	m := slotLiteral.FindStringSubmatch(c.SQL)
	if m == nil {
		return nil, &Error{Code: "42601", Message: "pgfake finds no slot name in: " + c.SQL}
	}
	slot, ok := s.Slot(m[1])
	if !ok {
		return nil, nil
	}
	return [][]any{{slot.ConfirmedFlushLSN.String(), int32(c.Conn.pid)}}, nil
}

func (s *Server) createPublication(c *Call) ([][]any, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.catalog.NoPublication = false
	s.catalog.NoInserts = false
	s.catalog.RowFilter = ""
	s.table.published = true
	s.writeOtherLocked(true)
	c.Tag = "CREATE PUBLICATION"
	return nil, nil
}

func (s *Server) writersInfo(*Call) ([][]any, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.running) == 0 {
		return nil, nil
	}
	return [][]any{{"1000", int32(4242), "app", "app", "", nil, ""}}, nil
}

func (s *Server) isMarked(c *Call) ([][]any, error) {
	var id int64
	var event [16]byte
	if err := c.Scan(0, &id); err != nil {
		return nil, err
	}
	if err := c.Scan(1, &event); err != nil {
		return nil, err
	}
	if err := s.await(c); err != nil {
		return nil, err
	}

	st, ok := s.Row(id)
	if !ok || !st.Visible || st.Row.EventID != event {
		return nil, nil
	}
	return [][]any{{!st.Marked.IsZero()}}, nil
}

// settleUntouched handles the statement that marks or deletes published rows. It returns a result
// row for each requested row that it did not change.
func (s *Server) settleUntouched(c *Call) ([][]any, error) {
	ids, events, err := c.keyArrays()
	if err != nil {
		return nil, err
	}
	if targetsDeadLetters(c.SQL) {
		return s.resolve(c, events)
	}

	required, err := c.requiredRows(2, len(ids))
	if err != nil {
		return nil, err
	}
	out, err := c.settle(ids, events, c.after(), required)
	return out.rows(), err
}

// rows returns a result row for each outbox row that was not marked or deleted: its 1-based input
// index, followed by columns that encode the reason.
func (out Settled) rows() [][]any {
	var rows [][]any
	for _, i := range out.Marked {
		rows = append(rows, []any{int64(i + 1), true, nil, false})
	}

	for _, i := range out.Locked {
		rows = append(rows, []any{int64(i + 1), false, nil, false})
	}

	for _, i := range out.Available {
		rows = append(rows, []any{int64(i + 1), false, nil, true})
	}
	snapshot := out.Snapshot.String()
	for _, i := range out.Absent {
		rows = append(rows, []any{int64(i + 1), nil, snapshot, false})
	}
	return rows
}
