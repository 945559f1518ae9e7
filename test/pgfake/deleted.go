package pgfake

import "github.com/jackc/pgx/v5/pgtype"

// handleDeletedRows registers the statements with which a relay compares the WAL with the table.
func (s *Server) handleDeletedRows() {
	const text, int8 = pgtype.TextOID, pgtype.Int8OID
	s.Handle(Statement{ // the fake's application never updates rows, so a missing row has the same effect as an equal one
		Match:   Tagged("committed-row"),
		Params:  []uint32{text, text},
		Columns: []Column{{"snapshot", text}, {"pending", text}, {"large", text}, {"xmin", text}},
		Run: func(c *Call) ([][]any, error) {
			err := s.await(c)
			s.mu.Lock()
			defer s.mu.Unlock()
			return [][]any{{s.snapshotLocked().String(), nil, nil, nil}}, err
		},
	})

	// No event matches its row, so no habit is ever stored.
	s.Handle(Statement{
		Match: Tagged("habit-read"), Params: []uint32{text}, Columns: []Column{{"habit", text}},
		Run: func(*Call) ([][]any, error) { return [][]any{{""}}, nil },
	})
	s.Handle(Statement{
		Match: Tagged("unchanged-rows"), Columns: []Column{{"unchanged", pgtype.BoolOID}},
		Run: func(*Call) ([][]any, error) { return [][]any{{false}}, nil },
	})

	s.Handle(Statement{ // as with track_counts=off
		Match: Tagged("write-statistics"),
		Columns: []Column{{"inserted", int8}, {"updated", int8}, {"deleted", int8}, {"live", int8}, {"estimates", int8}, {"xid", int8},
			{"busy", pgtype.Int4ArrayOID}},
		Run: func(*Call) ([][]any, error) { return [][]any{{0, 0, 0, 0, 0, 0, []int32{}}}, nil },
	})

	s.Handle(Statement{Match: Tagged("peek-timeout"), Run: command("SET")})
	s.Handle(Statement{Match: Tagged("peek"), Params: []uint32{text, text, pgLSN, pgtype.Int4OID}, Columns: []Column{{"data", pgtype.ByteaOID}}, Run: s.peek})
	s.Handle(Statement{Match: Tagged("gone"), Columns: []Column{{"snapshot", text}, {"ordinals", pgtype.Int8ArrayOID}}, Run: s.goneRows})
}

// peek returns the pgoutput messages of an inactive slot.
func (s *Server) peek(c *Call) (rows [][]any, _ error) {
	var name string
	if err := c.Scan(0, &name); err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	sl, exists := s.slots[name]
	switch {
	case !exists:
		return nil, noSlot(name)
	case sl.pid() != 0:
		return nil, slotActive(name, sl.pid())
	}

	const headers = 5 + 25 // of CopyData and XLogData
	add := func(message []byte) { rows = append(rows, []any{message[headers:]}) }
	for _, e := range s.wal.entries[s.wal.at(sl.confirmed):s.wal.at(s.wal.flush)] {
		if e.kind != entryCommit || e.txn.Foreign {
			continue
		}

		add(e.txn.appendBegin(nil))
		for _, r := range e.txn.rows {
			if sl.streams(r) && !r.Message {
				add(s.relationOf(r).append(nil))
				add(r.append(nil, s.relationOf(r)))
			}
		}
		add(e.txn.appendCommit(nil))
	}
	return rows, nil
}

// goneRows returns the ordinals of the ids that are in neither the outbox nor the dead-letter table.
func (s *Server) goneRows(c *Call) ([][]any, error) {
	var ids []int64
	if err := c.Scan(0, &ids); err != nil {
		return nil, err
	}
	if err := s.await(c); err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	deadLettered := make(map[int64]bool)
	for _, l := range s.deadLettered {
		deadLettered[l.of.ID] = true
	}

	ordinals := []int64{}
	for i, id := range ids {
		if r, exists := s.table.rows[id]; (!exists || !r.txn.shown) && !deadLettered[id] {
			ordinals = append(ordinals, int64(i+1))
		}
	}
	return [][]any{{s.snapshotLocked().String(), ordinals}}, nil
}
