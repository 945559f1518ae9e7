package pgfake

import "github.com/jackc/pgx/v5/pgtype"

// ignoredRow marks the slotRows that record the rows which were inserted as published.
const ignoredRow = -9

// ignoredRows registers the statements about that record. The model has no retention, so it omits the check for concurrent writes.
func (s *Server) ignoredRows() {
	const text, oid = pgtype.TextOID, pgtype.OIDOID
	s.Handle(Statement{
		Match: Tagged("ignored-read"), Params: []uint32{text, oid}, Columns: []Column{{"snapshot", text}},
		Run: func(c *Call) (rows [][]any, _ error) {
			owner, err := c.stateOwner()
			s.mu.Lock()
			defer s.mu.Unlock()
			if r := s.slotRowLocked(owner, ignoredRow); r.text != "" {
				rows = append(rows, []any{r.text})
			}
			return rows, err
		},
	})

	s.Handle(Statement{
		Match: Tagged("ignored-write"), Params: []uint32{text, oid, text, text},
		Run: func(c *Call) ([][]any, error) { return nil, s.appendSlotRow(c, ignoredRow) },
	})
}
