package pgfake

import (
	"encoding/json"

	"github.com/jackc/pgx/v5/pgtype"
)

// polledShard marks the slotRows that list polled rows. The model adds one for each write.
const polledShard = -1

// pollerShard marks the slotRows that name the last leader.
const pollerShard = -2

// polledRows registers the statements that store which process polls and the rows that it has
// polled.
func (s *Server) polledRows() {
	const text = pgtype.TextOID
	s.Handle(Statement{
		Match: Tagged("poller-read"), Params: []uint32{text}, Columns: []Column{{"poller", text}},
		Run: func(c *Call) ([][]any, error) {
			owner, err := c.stateOwner()
			s.mu.Lock()
			defer s.mu.Unlock()
			return [][]any{{s.slotRowLocked(owner, pollerShard).text}}, err
		},
	})
	s.Handle(Statement{
		Match: Tagged("poller-write"), Params: []uint32{text, pgtype.OIDOID, text},
		Run: func(c *Call) ([][]any, error) {
			if err := s.awaitState(c); err != nil {
				return nil, err
			}
			return nil, s.appendSlotRow(c, pollerShard)
		},
	})
	s.Handle(Statement{
		Match: Tagged("polled-write"), Params: []uint32{text, pgtype.OIDOID, text, pgLSN},
		Run: func(c *Call) ([][]any, error) { return nil, s.appendSlotRow(c, polledShard) },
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

// appendSlotRow stores the statement's third parameter when its transaction commits.
func (s *Server) appendSlotRow(c *Call, shard int32) error {
	owner, err := c.stateOwner()
	if err != nil {
		return err
	}
	r := slotRow{owner: owner, shard: shard}
	c.Conn.atEnd(func(commit bool) {
		if commit {
			if shard == pollerShard {
				r.text = mergeJSON(s.slotRowLocked(owner, shard).text, r.text)
			}
			r.end = s.writeOtherLocked(true)
			s.slotRows = append(s.slotRows, r)
		}
	})
	c.Tag = "INSERT 0 1"
	return c.Scan(2, &r.text)
}

// mergeJSON is jsonb's operator || for two objects, of which the first may be missing.
func mergeJSON(stored, changes string) string {
	fields := make(map[string]json.RawMessage)
	_ = json.Unmarshal([]byte(stored), &fields)
	_ = json.Unmarshal([]byte(changes), &fields)
	merged, _ := json.Marshal(fields)
	return string(merged)
}
