package pgfake

import "github.com/jackc/pgx/v5/pgtype"

// stateOID is the OID of walrelay_state.
const (
	databaseOID = 16384
	stateOID    = 16501
)

// ownTables registers the statements that maintain the relay's own tables. The role may not create
// tables, and the database is never moved by a dump or by logical replication.
func (s *Server) ownTables() {
	const oid, boolean, int8 = pgtype.OIDOID, pgtype.BoolOID, pgtype.Int8OID
	s.Handle(Statement{
		Match:   Tagged("own-tables"),
		Columns: []Column{{"state", oid}, {"dead_letters", oid}, {"slot", boolean}, {"publication", boolean}, {"subscriber", boolean}, {"database", oid}},
		Run: func(*Call) ([][]any, error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			var state uint32
			if s.catalog.StateTable {
				state = stateOID
			}

			persistent := false
			for _, sl := range s.slots {
				persistent = persistent || sl.owner == nil
			}
			return [][]any{{state, s.deadLettersOIDLocked(), persistent, !s.catalog.NoPublication, false, uint32(databaseOID)}}, nil
		},
	})

	s.Handle(Statement{ // no row means no damage
		Match: Tagged("own-shape"), Params: []uint32{pgtype.TextOID},
		Columns: []Column{{"columns", pgtype.TextArrayOID}, {"defaults", pgtype.TextArrayOID}, {"times", pgtype.TextArrayOID}, {"keys", pgtype.JSONOID}},
		Run:     func(*Call) ([][]any, error) { return nil, nil },
	})

	s.Handle(Statement{Match: Tagged("create-table"), Run: func(*Call) ([][]any, error) {
		return nil, &Error{Code: "42501", Message: "permission denied for schema public"}
	}})

	s.handleShards()
	s.handleFloor()
	s.handleSettings()
	s.Handle(Statement{Match: Tagged("foreign-positions"), Run: command("UPDATE 0")})
	s.Handle(Statement{Match: Tagged("last-beyond"), Columns: []Column{{"letter", int8}}, Run: command("SELECT 0")})

	s.Handle(Statement{
		Match:   Tagged("letter-sequence"),
		Columns: []Column{{"name", pgtype.TextOID}, {"last", int8}, {"reached", int8}},
		Run: func(*Call) ([][]any, error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			return [][]any{{"outbox_dead_letter_letter_seq", int64(len(s.deadLettered)), int64(len(s.deadLettered))}}, nil
		},
	})
}

// deadLettersOIDLocked returns 0 if there is no dead-letter table.
func (s *Server) deadLettersOIDLocked() uint32 {
	if s.catalog.DeadLetterTable {
		return deadLettersOID
	}
	return 0
}
