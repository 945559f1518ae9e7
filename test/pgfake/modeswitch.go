package pgfake

import (
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgtype"
)

// frozen is the snapshot of a REPEATABLE READ transaction.
type frozen struct {
	snapshot Snapshot
	open     []*row
}

// handleModeSwitch registers the statements for mode switches and the reconciliation scan.
func (s *Server) handleModeSwitch() {
	const int8, text = pgtype.Int8OID, pgtype.TextOID
	ids := []Column{{"id", text}}
	s.Handle(Statement{
		Match:   Tagged("existing"),
		Columns: []Column{{"count", int8}, {"min", pgtype.TimestamptzOID}},
		Run:     s.existing,
	})

	s.Handle(Statement{
		Match:   Tagged("running"),
		Columns: []Column{{"xid", text}},
		Run:     s.runningInfo,
	})

	s.Handle(Statement{Match: Tagged("snapshot"), Columns: []Column{{"snapshot", text}}, Run: s.takeSnapshot})
	s.Handle(Statement{Match: Tagged("open-rows"), Params: []uint32{int8}, Columns: ids, Run: s.openRows})
	s.Handle(Statement{ // only a crash resets the statistics
		Match:   Tagged("stats-reset"),
		Columns: []Column{{"stats_reset", text}},
		Run: func(*Call) ([][]any, error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			return [][]any{{strconv.Itoa(s.boots - s.shutdowns)}}, nil
		},
	})
	s.Handle(Statement{
		Match:   Tagged("insert-lsn"),
		Columns: []Column{{"lsn", text}},
		Run: func(*Call) ([][]any, error) {
			insert, _ := s.LSN()
			return [][]any{{insert.String()}}, nil
		},
	})

	s.Handle(Statement{
		Match: Tagged("drop"), Params: []uint32{text},
		Columns: []Column{{"pg_drop_replication_slot", text}},
		Run: func(c *Call) ([][]any, error) {
			return s.slotFunction(c, func(name string) error {
				if sl, _ := s.Slot(name); containsSQL(c.SQL, "'lost'") && sl.WALStatus != "lost" {
					return nil
				}
				return c.Conn.dropSlot(name, false)
			})
		},
	})

	s.Handle(Statement{
		Match: Tagged("end"), Params: []uint32{text},
		Columns: []Column{{"pg_terminate_backend", text}},
		Run: func(c *Call) ([][]any, error) {
			return s.slotFunction(c, func(name string) error { s.endWalsender(name); return nil })
		},
	})
	s.Handle(Statement{Match: Tagged("fence"), Columns: []Column{{"lsn", text}}, Run: s.emitMessage})
	s.Handle(Statement{Match: Tagged("suspects"), Params: []uint32{pgtype.TextArrayOID}, Columns: ids, Run: s.stillPending})
}

func (s *Server) existing(c *Call) ([][]any, error) {
	if err := s.await(c); err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	open := c.inShard(s.table.lowest(math.MaxInt))
	if len(open) == 0 {
		return [][]any{{int64(0), nil}}, nil
	}

	oldest := open[0].CreatedAt
	for _, r := range open {
		if r.CreatedAt.Before(oldest) {
			oldest = r.CreatedAt
		}
	}
	return [][]any{{int64(len(open)), oldest}}, nil
}

// runningInfo returns the current snapshot's xmin or xmax, or a new xid, whichever the SQL asks
// for.
func (s *Server) runningInfo(c *Call) ([][]any, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case containsSQL(c.SQL, "pg_current_xact_id()"):
		s.writeOtherLocked(true)
		return [][]any{{fmt.Sprint(s.lastXID)}}, nil
	case containsSQL(c.SQL, "pg_snapshot_xmax("):
		return [][]any{{fmt.Sprint(s.snapshotLocked().Xmax)}}, nil
	case containsSQL(c.SQL, "pg_snapshot_xmin("):
		return [][]any{{fmt.Sprint(s.snapshotLocked().Xmin)}}, nil
	}
	return nil, &Error{Code: "42601", Message: "pgfake cannot read: " + c.SQL}
}

// takeSnapshot returns the current snapshot and pins it under REPEATABLE READ.
func (s *Server) takeSnapshot(c *Call) ([][]any, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.history.Polls = append(s.history.Polls, c.Conn.activity())
	f := &frozen{s.snapshotLocked(), s.table.lowest(math.MaxInt)}
	if c.Conn.repeatable {
		c.Conn.frozen = f
	}
	return [][]any{{f.snapshot.String()}}, nil
}

func (s *Server) openRows(c *Call) ([][]any, error) {
	var limit int64
	if err := c.Scan(0, &limit); err != nil {
		return nil, err
	}
	if err := s.await(c); err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	open := s.table.lowest(math.MaxInt)
	if f := c.Conn.frozen; f != nil {
		open = f.open
	}
	open = c.inShard(open)
	return rowIDs(open[:min(len(open), int(limit))]), nil
}

func rowIDs(rows []*row) [][]any {
	var ids [][]any
	for _, r := range rows {
		ids = append(ids, []any{r.id()})
	}
	return ids
}

// slotFunction calls a function for the slot that the statement names, if there is one.
func (s *Server) slotFunction(c *Call, f func(name string) error) ([][]any, error) {
	var name string
	if err := c.Scan(0, &name); err != nil {
		return nil, err
	}
	if _, ok := s.Slot(name); !ok {
		return nil, nil
	}
	if err := f(name); err != nil {
		return nil, err
	}
	return [][]any{{""}}, nil
}

// endWalsender terminates the slot's walsender, including one simulated by HoldSlot.
func (s *Server) endWalsender(name string) {
	s.mu.Lock()
	var user *Conn
	if sl := s.slots[name]; sl != nil {
		user = sl.active
		sl.busyUntil = time.Time{}
		s.cond.Broadcast()
	}
	s.mu.Unlock()
	if user != nil {
		s.endConns(errTerminated(), func(c *Conn) bool { return c == user })
	}
}

// emitMessage implements pg_logical_emit_message and returns its LSN. The message is not streamed.
func (s *Server) emitMessage(*Call) ([][]any, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	message, _ := s.writeRecordLocked(true)
	return [][]any{{message.String()}}, nil
}

func (s *Server) stillPending(c *Call) ([][]any, error) {
	var ids []int64
	if err := c.Scan(0, &ids); err != nil {
		return nil, err
	}
	if err := s.await(c); err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	requested := make(map[int64]bool)
	for _, id := range ids {
		requested[id] = true
	}

	var open []*row
	for _, r := range s.table.lowest(math.MaxInt) {
		if requested[r.ID] {
			open = append(open, r)
		}
	}
	return rowIDs(open), nil
}
