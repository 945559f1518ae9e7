package pgfake

import (
	"strings"

	"github.com/jackc/pgx/v5/pgtype"
)

// noteRow marks the slotRows that model logical messages. They are lost with the WAL, as those rows are.
const noteRow = -100

// notes handles the statements with which a relay finds its position in the WAL.
func (s *Server) notes() {
	const text, int4 = pgtype.TextOID, pgtype.Int4OID
	s.Handle(Statement{Match: Tagged("emit-note"), Params: []uint32{text, text}, Run: func(c *Call) ([][]any, error) {
		r := slotRow{shard: noteRow}
		err := c.Scan(1, &r.text)
		s.mu.Lock()
		defer s.mu.Unlock()

		c.Conn.atEnd(func(commit bool) {
			if commit {
				r.end = s.writeOtherLocked(true)
				s.slotRows = append(s.slotRows, r)
			}
		})
		return nil, err
	}})

	s.Handle(Statement{Match: Tagged("last-note"), Params: []uint32{text, text, int4, text}, Columns: []Column{{"lsn", text}}, Run: s.lastNote})
	s.Handle(Statement{
		Match: Tagged("same-inserts"), Params: []uint32{text, text, text, pgLSN}, Columns: []Column{{"same", pgtype.BoolOID}},
		Run: func(c *Call) ([][]any, error) {
			_, err := s.lastNote(c)     // it needs the inactive slot too
			return [][]any{{true}}, err // all publications have the same tables
		},
	})
}

func (s *Server) lastNote(c *Call) ([][]any, error) {
	var name, last string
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

	for _, r := range s.slotRows {
		if noted, ours := strings.CutPrefix(r.text, name+" "); ours && r.shard == noteRow && r.end > sl.confirmed {
			last = max(last, noted)
		}
	}
	return [][]any{{last}}, nil
}
