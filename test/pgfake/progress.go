package pgfake

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/postgres/shard"
)

// writerDelay is the default wal_writer_delay.
const writerDelay = 200 * time.Millisecond

// progress is a version of the progress row in walrelay_state, valid from LSN end.
type progress struct {
	end      lsn
	table    string
	oid      uint32
	snapshot string
	until    lsn
}

// handleProgress registers the statements that read and write stream progress.
func (s *Server) handleProgress() {
	const text = pgtype.TextOID
	s.Handle(Statement{
		Match: Tagged("progress"), Params: []uint32{text, pgtype.OIDOID},
		Columns: []Column{{"snapshot", text}, {"until_lsn", pgLSN}},
		Run:     s.progressInfo,
	})

	s.Handle(Statement{
		Match:   Tagged("life"),
		Columns: []Column{{"pg_postmaster_start_time", pgtype.TimestamptzOID}, {"pg_current_wal_insert_lsn", pgLSN}},
		Run: func(*Call) ([][]any, error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			return [][]any{{time.Unix(1+int64(s.boots), 0), s.wal.insert.String()}}, nil
		},
	})

	s.Handle(Statement{Match: Tagged("last-letter"), Columns: []Column{{"letter_position", text}}, Run: s.lastDeadLetter})
	s.Handle(Statement{Match: Tagged("lead"), Columns: []Column{{"shard", pgtype.Int4OID}}, Run: s.lead})
	s.Handle(Statement{Match: Tagged("progress-unlocked"), Run: func(c *Call) ([][]any, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		c.Tag = "SELECT 1"
		if s.stateLocked {
			c.Tag = "SELECT 0"
		}
		return nil, nil
	}})
	s.handleRowWrite("move", []uint32{text, text, text, pgLSN}, s.moveProgress)
}

// rowAddress is the ctid of every row of walrelay_state. The model finds the rows by their keys.
const rowAddress = "(0,1)"

// handleRowWrite registers both forms of a write to walrelay_state: by the row's key, and by its ctid.
func (s *Server) handleRowWrite(tag string, params []uint32, run func(*Call) ([][]any, error)) {
	tagged := Tagged(tag)
	byAddress := Containing("::tid")
	columns := []Column{{"until_lsn", pgLSN}, {"address", pgtype.TextOID}}
	s.Handle(Statement{Match: func(sql string) bool { return tagged(sql) && !byAddress(sql) }, Params: params, Columns: columns, Run: run})
	s.Handle(Statement{Match: func(sql string) bool { return tagged(sql) && byAddress(sql) }, Params: append(params, pgtype.TIDOID), Columns: columns, Run: run})
}

func (s *Server) progressInfo(c *Call) ([][]any, error) {
	table, oid, err := tableOf(c)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.progressOfLocked(shardNamed(table)); p != nil && p.table == table && p.oid == oid && p.until > 0 && p.until <= s.wal.insert {
		return [][]any{{p.snapshot, p.until.String()}}, nil
	}
	return nil, nil
}

// lastDeadLetter returns the WAL position of the newest dead letter's event, if the dead letter was
// written after the relay last stored its stream position in walrelay_state.
func (s *Server) lastDeadLetter(c *Call) ([][]any, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	since := new(progress) // without walrelay_state, the statement has no parameter
	if c.NArgs() > 0 {
		owner, err := c.stateOwner()
		if err != nil {
			return nil, err
		}
		since = s.progressOfLocked(owner)
	}

	owns := c.shard()
	n := len(s.deadLettered)
	for n > 0 && !owns(s.deadLettered[n-1].of.key()) {
		n--
	}
	if since != nil && n > 0 && s.deadLettered[n-1].made > since.end && s.deadLettered[n-1].position != "" {
		return [][]any{{s.deadLettered[n-1].position}}, nil
	}
	return nil, nil
}

func (s *Server) progressOfLocked(owner shard.ID) *progress {
	for i, p := range slices.Backward(s.progresses) {
		if shardNamed(p.table) == owner {
			return &s.progresses[i]
		}
	}
	return nil
}

var leadValues = regexp.MustCompile(`SELECT '([^']*)', -1, (\d+), system_identifier, '([^']*)', '([^']*)' FROM`)

// lead handles the progress write with which a new leader starts its session.
func (s *Server) lead(c *Call) ([][]any, error) {
	m := leadValues.FindStringSubmatch(c.SQL)
	if m == nil {
		return nil, &Error{Code: "42601", Message: "pgfake cannot read this progress: " + c.SQL}
	}

	until, err := pglogrepl.ParseLSN(m[4])
	if err != nil {
		return nil, &Error{Code: "22P02", Message: err.Error()}
	}

	p := progress{table: m[1], snapshot: m[3], until: until}
	for _, digit := range m[2] {
		p.oid = p.oid*10 + uint32(digit-'0')
	}

	c.Tag = "INSERT 0 1"
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stateLocked {
		c.Tag = "INSERT 0 0"
		return nil, nil
	}

	c.Conn.atEnd(func(commit bool) {
		if commit {
			s.checker.checkStateWriteLocked(c.Conn, "leading")
			s.progressesLocked(c.Conn, p, true)
		}
	})
	return [][]any{{int32(-1)}}, nil
}

func (s *Server) moveProgress(c *Call) ([][]any, error) {
	var table, process, snapshot, until string
	for i, to := range []*string{&table, &process, &snapshot, &until} {
		if err := c.Scan(i, to); err != nil {
			return nil, err
		}
	}

	at, err := pglogrepl.ParseLSN(until)
	if err != nil {
		return nil, &Error{Code: "22P02", Message: err.Error()}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	last := s.progressOfLocked(shardNamed(table))
	if last == nil || s.stateLocked || last.table != table || !strings.HasPrefix(last.snapshot, process) {
		return nil, nil
	}

	p := progress{table: table, oid: last.oid, snapshot: snapshot, until: at}
	flush := !strings.Contains(c.SQL, "'synchronous_commit', 'off'")
	c.Conn.atEnd(func(commit bool) {
		if commit {
			s.progressesLocked(c.Conn, p, flush)
		}
	})
	return [][]any{{until, rowAddress}}, nil
}

func (s *Server) progressesLocked(c *Conn, p progress, flush bool) {
	var ordinal uint32
	_, rest, _ := strings.Cut(p.snapshot, " ")
	_, _ = fmt.Sscan(rest, &ordinal)
	s.checker.checkProgressLocked(c, shardNamed(p.table), p.until, ordinal)
	p.end = s.writeOtherLocked(flush)
	s.progresses = append(s.progresses, p)
	if !flush {
		time.AfterFunc(writerDelay, s.Flush)
	}
}
