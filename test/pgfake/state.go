package pgfake

import (
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/postgres/shard"
)

// State is the row of walrelay_state.
type State struct {
	Phase    string
	Snapshot string
	Until    string
}

// version is a version of the state row, valid from LSN end.
type version struct {
	end   lsn
	table string // name of the outbox, without its schema
	oid   uint32
	State
}

// State returns a shard's current state row, or the zero value.
func (s *Server) State(id shard.ID) State {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stateOfLocked(id)
}

func (s *Server) stateOfLocked(id shard.ID) State {
	for _, v := range slices.Backward(s.states) {
		if shardNamed(v.table) == id {
			return v.State
		}
	}
	return State{}
}

// StateWrites returns how often a state row has been written. It models updated_at.
func (s *Server) StateWrites() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return int64(len(s.states))
}

// LockState simulates SELECT … FOR UPDATE of all of walrelay_state; every statement that writes there waits until
// UnlockState, or until its lock_timeout.
func (s *Server) LockState()   { s.lockState(true) }
func (s *Server) UnlockState() { s.lockState(false) }

func (s *Server) lockState(on bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stateLocked = on
	s.lockedShards = s.slotShardsLocked()
	s.cond.Broadcast()
}

// awaitState waits while walrelay_state is locked.
func (s *Server) awaitState(c *Call) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return c.Conn.waitLocked(func() bool { return !s.stateLocked })
}

// handleState registers the statements about walrelay_state.
func (s *Server) handleState() {
	const text, boolean = pgtype.TextOID, pgtype.BoolOID
	s.Handle(Statement{
		Match: Tagged("state-table"), Params: []uint32{text},
		Columns: []Column{{"there", boolean}, {"may", boolean}},
		Run: func(*Call) ([][]any, error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			return [][]any{{s.catalog.StateTable, s.catalog.StateTable}}, nil
		},
	})

	s.Handle(Statement{
		Match: Tagged("state"), Params: []uint32{text, pgtype.OIDOID},
		Columns: []Column{
			{"outbox", text}, {"phase", text}, {"snapshot", text}, {"until_lsn", pgLSN}, {"replaced", boolean}, {"elsewhere", boolean}, {"servers", pgtype.Int8OID},
		},
		Run: s.stateInfo,
	})
	s.Handle(Statement{Match: Tagged("note"), Run: s.noteState})
}

// tableOf reads which outbox a statement asks about.
func tableOf(c *Call) (name string, oid uint32, err error) {
	if err := c.Scan(0, &name); err != nil {
		return "", 0, err
	}
	err = c.Scan(1, &oid)
	return name, oid, err
}

func (s *Server) stateInfo(c *Call) ([][]any, error) {
	table, oid, err := tableOf(c)
	if err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	v, exists := s.lastStateLocked(table)
	if !exists {
		return nil, nil
	}
	return [][]any{{v.table, v.Phase, v.Snapshot, v.Until, v.oid != oid, false, int64(0)}}, nil
}

func (s *Server) lastStateLocked(table string) (version, bool) {
	for _, v := range slices.Backward(s.states) {
		if v.table == table {
			return v, true
		}
	}
	return version{}, false
}

var noteValues = regexp.MustCompile(`(?s)VALUES \('([^']*)', 0, (\d+), \(SELECT .*?\)\), '([^']*)', (?:NULL|'([^']*)'), (?:NULL|'([^']*)')\)`)

// noteState handles the upsert with which the leader stores its phase in walrelay_state.
func (s *Server) noteState(c *Call) ([][]any, error) {
	m := noteValues.FindStringSubmatch(c.SQL)
	if m == nil {
		return nil, &Error{Code: "42601", Message: "pgfake cannot read this state: " + c.SQL}
	}

	v := version{table: m[1], State: State{Phase: m[3], Snapshot: m[4], Until: m[5]}}
	if v.Until == "" {
		v.Until = "0/0"
	}

	for _, digit := range m[2] {
		v.oid = v.oid*10 + uint32(digit-'0')
	}
	if err := s.awaitState(c); err != nil {
		return nil, err
	}

	c.Tag = "INSERT 0 1"
	c.Conn.atEnd(func(commit bool) {
		if commit {
			s.checker.checkStateWriteLocked(c.Conn, v.Phase)
			v.end = s.writeOtherLocked(true)
			s.states = append(s.states, v)
		}
	})
	return nil, nil
}

// forkedLocked discards the walrelay_state writes after an LSN.
func (s *Server) forkedLocked(at lsn) {
	for n := len(s.slotRows); n > 0 && s.slotRows[n-1].end > at; n-- {
		s.slotRows = s.slotRows[:n-1]
	}
	for n := len(s.states); n > 0 && s.states[n-1].end > at; n-- {
		s.states = s.states[:n-1]
	}
	for n := len(s.progresses); n > 0 && s.progresses[n-1].end > at; n-- {
		s.progresses = s.progresses[:n-1]
	}
}

// containsSQL reports whether sql contains the lower-case piece, ignoring case.
func containsSQL(sql, piece string) bool { return strings.Contains(strings.ToLower(sql), piece) }
