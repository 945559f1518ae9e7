package pgfake

import "github.com/jackc/pgx/v5/pgtype"

// polledShard marks the slotRows that list polled rows. The model adds one for each write.
const polledShard = -1

// polledRows registers the statements with which exactly-once stores the rows that it has polled.
func (s *Server) polledRows() {
	const text = pgtype.TextOID
	s.Handle(Statement{
		Match: Tagged("polled-write"), Params: []uint32{text, pgtype.OIDOID, text, pgLSN},
		Run: func(c *Call) ([][]any, error) {
			owner, err := c.stateOwner()
			if err != nil {
				return nil, err
			}
			r := slotRow{owner: owner, shard: polledShard}
			c.Conn.atEnd(func(commit bool) {
				if commit {
					r.end = s.writeOtherLocked(true)
					s.slotRows = append(s.slotRows, r)
				}
			})
			c.Tag = "INSERT 0 1"
			return nil, c.Scan(2, &r.text)
		},
	})
	s.Handle(Statement{
		Match: Tagged("polled-read"), Params: []uint32{text, pgLSN}, Columns: []Column{{"snapshot", text}},
		Run: func(c *Call) (rows [][]any, _ error) {
			owner, err := c.stateOwner()
			if err != nil {
				return nil, err
			}
			var from lsn
			err = c.scanLSN(1, &from)
			s.mu.Lock()
			defer s.mu.Unlock()
			for _, r := range s.slotRows {
				if r.owner == owner && r.shard == polledShard && r.end > from {
					rows = append(rows, []any{r.text})
				}
			}
			return rows, err
		},
	})
}
