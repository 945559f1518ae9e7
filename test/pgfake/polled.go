package pgfake

import (
	"encoding/json"

	"github.com/jackc/pgx/v5/pgtype"
)

// polledRow marks the slotRows that list polled rows. The model adds one for each write.
const polledRow = -1

// pollerRow marks the slotRows that name the last leader.
const pollerRow = -2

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
			return [][]any{{s.slotRowLocked(owner, pollerRow).text}}, err
		},
	})

	s.Handle(Statement{Match: Tagged("poller-write"), Run: s.writePoller})
	s.Handle(Statement{
		Match: Tagged("polled-write"), Params: []uint32{text, pgtype.OIDOID, text, pgLSN},
		Run: func(c *Call) ([][]any, error) { return nil, s.appendSlotRow(c, polledRow) },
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
				if r.owner == owner && r.shard == polledRow && r.end > from {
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
			r.end = s.writeOtherLocked(true)
			s.slotRows = append(s.slotRows, r)
		}
	})
	c.Tag = "INSERT 0 1"
	return c.Scan(2, &r.text)
}

// writePoller replaces the fields that the statement has, as jsonb's operator || does.
func (s *Server) writePoller(c *Call) ([][]any, error) {
	m := settingsLiterals.FindStringSubmatch(c.SQL)
	if m == nil {
		return nil, &Error{Code: "42601", Message: "pgfake finds no poller in: " + c.SQL}
	}
	if err := s.awaitState(c); err != nil {
		return nil, err
	}

	c.Tag = "INSERT 0 1"
	c.Conn.atEnd(func(commit bool) {
		if !commit {
			return
		}
		owner := shardNamed(m[1])
		fields := make(map[string]json.RawMessage)
		_ = json.Unmarshal([]byte(s.slotRowLocked(owner, pollerRow).text), &fields) // it is empty before the first write
		_ = json.Unmarshal([]byte(m[2]), &fields)
		merged, _ := json.Marshal(fields)
		s.slotRows = append(s.slotRows, slotRow{end: s.writeOtherLocked(true), owner: owner, shard: pollerRow, text: string(merged)})
	})
	return nil, nil
}
