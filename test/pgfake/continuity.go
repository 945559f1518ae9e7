package pgfake

import (
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/postgres/shard"
)

// slotRow is one version of a walrelay_state row in which the relay records its slot or a WAL gap.
type slotRow struct {
	end   lsn // end LSN of the commit that wrote this version
	owner shard.ID
	shard int32 // the column of that name, which is unrelated to owner
	text  string
	limit lsn
}

// continuity registers the statements for slot ownership and gap detection.
func (s *Server) continuity() {
	const text, boolean, int4, oid = pgtype.TextOID, pgtype.BoolOID, pgtype.Int4OID, pgtype.OIDOID
	s.Handle(Statement{ // with a single database, the configured slot name never conflicts
		Match: Tagged("slot-name"), Params: []uint32{text, text}, Columns: []Column{{"name", text}},
		Run: func(c *Call) ([][]any, error) {
			var name string
			err := c.Scan(0, &name)
			return [][]any{{name}}, err
		},
	})

	s.Handle(Statement{
		Match: Tagged("slot-owner"), Params: []uint32{text, text, text, text, text},
		Columns: []Column{{"plugin", text}, {"database", text}, {"local", boolean}, {"confirmed", pgLSN}, {"pid", int4},
			{"client", text}, {"table", oid}, {"published", boolean}, {"state", boolean}, {"lost", boolean}},
		Run: func(c *Call) ([][]any, error) {
			var name string
			err := c.Scan(0, &name)
			sl, ok := s.Slot(name)
			if !ok {
				return nil, err
			}
			return [][]any{{sl.Plugin, sl.Database, sl.Database == s.cfg.Database, sl.ConfirmedFlushLSN.String(), int32(sl.ActivePID),
				"walrelay", s.cfg.TableOID, true, false, sl.WALStatus == "lost"}}, nil
		},
	})

	s.Handle(Statement{
		Match: Tagged("standbys"), Columns: []Column{{"standbys", text}, {"flush", pgLSN}},
		Run: func(*Call) ([][]any, error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			return [][]any{{s.catalog.Standbys, s.wal.flush.String()}}, nil
		},
	})

	s.polledRows()
	s.ignoredRows()
	s.notes()
	s.handleDeletedRows()
	s.relisting()
	s.messageChecks()
	s.Handle(Statement{Match: Tagged("advance"), Params: []uint32{text, pgLSN}, Run: s.advance})
	s.Handle(Statement{Match: Tagged("in-table"), Params: []uint32{text, text}, Columns: []Column{{"exists", boolean}}, Run: s.inTable})
	s.Handle(Statement{Match: Tagged("all-ids"), Columns: []Column{{"id", text}}, Run: s.allIDs})

	s.Handle(Statement{
		Match:   Tagged("neighbours"),
		Params:  []uint32{text, text},
		Columns: []Column{{"id", text}, {"event_id", pgtype.UUIDOID}},
		Run:     s.neighbours,
	})

	s.Handle(Statement{
		Match: Tagged("slot-read"), Params: []uint32{text},
		Columns: []Column{{"shard", int4}, {"snapshot", text}, {"until_lsn", pgLSN}, {"same", boolean}},
		Run: func(c *Call) (rows [][]any, _ error) {
			owner, err := c.stateOwner()
			if err != nil {
				return nil, err
			}

			s.mu.Lock()
			defer s.mu.Unlock()
			for _, shard := range s.slotShardsLocked() {
				if r := s.slotRowLocked(owner, shard); shard > 0 && shard != messagesRow && r.end != 0 && (shard < listRow || r.text != "") {
					rows = append(rows, []any{r.shard, r.text, r.limit.String(), true})
				}
			}
			return rows, nil
		},
	})
	s.handleRowWrite("slot-write", []uint32{text, int4, oid, text, pgLSN}, s.writeSlotRow)
}

// HasSlotRecord reports whether walrelay_state shows that a relay has used each shard's slot.
func (s *Server) HasSlotRecord() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !slices.ContainsFunc(shard.All(s.cfg.Shards), func(id shard.ID) bool { return s.slotRowLocked(id, 1<<16).end == 0 })
}

// HasStoredDeletes reports whether a shard's slot record shows that the application deletes rows.
func (s *Server) HasStoredDeletes() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(shard.All(s.cfg.Shards), func(id shard.ID) bool {
		fields := strings.Fields(s.slotRowLocked(id, 1<<16).text) // the slot, its position, the time of the last delete, …
		return len(fields) > 2 && strings.Trim(fields[2], "0") != ""
	})
}

// HasOpenGap reports whether walrelay_state shows a gap after which no relay has streamed.
func (s *Server) HasOpenGap() bool {
	const gapRow = 1<<16 + 1
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(shard.All(s.cfg.Shards), func(id shard.ID) bool {
		var gap struct{ Open bool }
		return json.Unmarshal([]byte(s.slotRowLocked(id, gapRow).text), &gap) == nil && gap.Open
	})
}

// slotShardsLocked returns the distinct shards of slotRows, in order.
func (s *Server) slotShardsLocked() (shards []int32) {
	for _, r := range s.slotRows {
		if i, found := slices.BinarySearch(shards, r.shard); !found {
			shards = slices.Insert(shards, i, r.shard)
		}
	}
	return shards
}

func (s *Server) slotRowLocked(owner shard.ID, column int32) slotRow {
	for i := len(s.slotRows) - 1; i >= 0; i-- {
		if s.slotRows[i].owner == owner && s.slotRows[i].shard == column {
			return s.slotRows[i]
		}
	}
	return slotRow{}
}

func (c *Call) scanLSN(i int, to *lsn) (err error) {
	var text string
	err = c.Scan(i, &text)
	if err == nil {
		*to, err = pglogrepl.ParseLSN(text)
	}
	return err
}

func (s *Server) writeSlotRow(c *Call) ([][]any, error) {
	owner, err := c.stateOwner()
	r := slotRow{owner: owner}
	if err := errors.Join(err, c.Scan(1, &r.shard), c.Scan(3, &r.text), c.scanLSN(4, &r.limit)); err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	last := s.slotRowLocked(owner, r.shard)
	if s.stateLocked && (owner.Whole() || last.end != 0) && slices.Contains(s.lockedShards, r.shard) {
		return nil, nil
	}

	// The stored LSN must lie past the WAL of this write itself, so add its size and alignment.
	r.limit = max(last.limit, r.limit+rowRecord+commitRecord+16)
	c.Conn.atEnd(func(commit bool) {
		if commit {
			r.end = s.writeOtherLocked(true)
			s.slotRows = append(s.slotRows, r)
		}
	})
	return [][]any{{r.limit.String(), rowAddress}}, nil
}

func (s *Server) advance(c *Call) ([][]any, error) {
	var name string
	var to lsn
	if err := errors.Join(c.Scan(0, &name), c.scanLSN(1, &to)); err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.advanceSlotLocked(name, to) {
		return nil, &Error{Code: "55006", Message: "replication slot is active"}
	}
	c.Conn.recordSkipLocked(s.slots[name])
	return nil, nil
}

// inTable also finds published and discarded dead letters, which stay in their table for a day.
func (s *Server) inTable(c *Call) ([][]any, error) {
	var event [16]byte
	rows, err := s.isMarked(c)
	if err == nil {
		err = c.Scan(1, &event)
	}
	return [][]any{{len(rows) == 1 || slices.Contains(s.DeadLettered(), event)}}, err
}

// allIDs returns the row ids in the outbox and the dead-letter table, up to the statement's limit.
func (s *Server) allIDs(c *Call) (rows [][]any, _ error) {
	limit, err := strconv.Atoi(c.SQL[strings.LastIndexByte(c.SQL, ' ')+1:])
	if err == nil {
		err = s.await(c)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.deadLettered {
		rows = append(rows, []any{l.of.id()})
	}

	for _, r := range s.table.rows {
		if r.txn.shown && len(rows) < limit {
			rows = append(rows, []any{r.id()})
		}
	}
	return rows[:min(limit, len(rows))], err
}

// neighbours returns the rows on the pages after a row. The model stores rows in id order.
func (s *Server) neighbours(c *Call) (rows [][]any, _ error) {
	var first int64
	if err := c.Scan(0, &first); err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	for id := first; id < first+500; id++ {
		if r, ok := s.table.rows[id]; ok && r.txn.shown {
			rows = append(rows, []any{r.id(), [16]byte(r.EventID)})
		}
	}
	return rows, nil
}
