package pgfake

import "github.com/jackc/pgx/v5/pgtype"

// deadLetterSurvey registers the statements that divide and count the dead letters. There is only one range, so
// the other statements ignore its bounds.
func (s *Server) deadLetterSurvey() {
	const int8 = pgtype.Int8OID
	s.Handle(Statement{Match: Tagged("letter-ranges"), Columns: []Column{{"first", int8}, {"last", int8}}, Run: func(*Call) ([][]any, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		return [][]any{{int64(1), int64(len(s.deadLettered))}}, nil
	}})

	s.Handle(Statement{ // no position is foreign
		Match: Tagged("letter-wal-end"), Columns: []Column{{"end", int8}},
		Run: func(*Call) ([][]any, error) { return [][]any{{nil}}, nil },
	})

	s.Handle(Statement{Match: Tagged("survey"), Columns: []Column{{"counts", pgtype.Int8ArrayOID}}, Run: func(c *Call) ([][]any, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		var counts [surveyedKinds]int64
		owns := c.shard()
		for _, l := range s.deadLettered {
			if !owns(l.of.key()) {
				continue
			}
			for kind, is := range l.kinds() {
				if is {
					counts[kind]++
				}
			}
		}
		return [][]any{{counts[:]}}, nil
	}})
}

const surveyedKinds = 10

// kinds shows which values of deadletter.Kind apply.
func (l *deadLetter) kinds() [surveyedKinds]bool {
	open := l.gone == 0
	poison := open && l.reason == "poison"
	retried := open && l.request == "retry"
	return [...]bool{
		!open,
		false, // no dead letter gets old enough to be purged
		open,
		open && l.request == "discard",
		retried,
		retried || (open && !poison),
		poison,
		poison && !retried,
		poison && l.keyless,
		open && l.unknown,
	}
}
