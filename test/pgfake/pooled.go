package pgfake

import "github.com/jackc/pgx/v5/pgtype"

// maxSlots is max_replication_slots.
const maxSlots = 10

// handlePool registers the statements that only a pool and its tables send.
func (s *Server) handlePool() {
	const text, boolean = pgtype.TextOID, pgtype.BoolOID
	s.Handle(Statement{Match: verbIs("unlisten"), Run: s.unlisten})
	s.Handle(Statement{
		Match: Tagged("wake-server"),
		Columns: []Column{
			{"logical", boolean}, {"standbys", text}, {"free", pgtype.Int8OID}, {"exists", boolean}, {"retained", pgtype.Int8OID}, {"flushed", pgLSN},
		},
		Run: s.wakeServer,
	})

	s.Handle(Statement{
		Match: Tagged("wake-publications"), Params: []uint32{pgtype.OIDArrayOID, pgtype.TextArrayOID},
		Columns: []Column{{"oid", pgtype.OIDOID}, {"pubname", text}},
		Run:     s.wakePublications,
	})

	s.Handle(Statement{
		Match:   Tagged("announced"),
		Columns: []Column{{"snapshot", text}, {"lsn", pgLSN}, {"absent", pgtype.TextArrayOID}},
		Run:     s.absentRows,
	})
}

func (s *Server) unlisten(c *Call) ([][]any, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if bare(c.SQL) == `UNLISTEN "`+c.Conn.listens+`"` {
		c.Conn.listens = ""
		c.Conn.notified = false
	}
	c.Tag = "UNLISTEN"
	return nil, nil
}

func (s *Server) wakeServer(c *Call) ([][]any, error) {
	var name string
	if err := c.Scan(0, &name); err != nil {
		return nil, err
	}
	slot, exists := s.Slot(name)
	s.mu.Lock()
	defer s.mu.Unlock()
	logical := s.catalog.WALLevel == "" || s.catalog.WALLevel == "logical"
	return [][]any{{logical, s.catalog.Standbys, int64(maxSlots - len(s.slots)), exists, slot.RetainedWAL, s.wal.flush.String()}}, nil
}

// wakePublications returns the outbox and the publication that is given for it, if that publishes its inserts.
func (s *Server) wakePublications(c *Call) ([][]any, error) {
	var oids []uint32
	var names []string
	for i, dst := range []any{&oids, &names} {
		if err := c.Scan(i, dst); err != nil {
			return nil, err
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	for i, oid := range oids {
		if oid == s.tableOIDLocked() && s.table.published && !s.catalog.NoPublication && !s.catalog.NoInserts {
			return [][]any{{oid, names[i]}}, nil
		}
	}
	return nil, nil
}

// absentRows returns a snapshot, and the given row ids that it does not see.
func (s *Server) absentRows(c *Call) ([][]any, error) {
	var ids []string
	if err := c.Scan(0, &ids); err != nil {
		return nil, err
	}
	if err := s.await(c); err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	absent := []string{}
	for _, id := range ids {
		if r := s.table.rows[s.number(id)]; r == nil || !r.txn.shown {
			absent = append(absent, id)
		}
	}
	return [][]any{{s.snapshotLocked().String(), s.wal.insert.String(), absent}}, nil
}

// RowNumber returns the Row.ID of a row id as the relay logs it, or -1.
func (s *Server) RowNumber(id string) int64 { return s.number(id) }
