package pgfake

import "github.com/jackc/pgx/v5/pgtype"

// deadLetterMessages registers the statements for the dead letters of logical messages. Every column accepts
// its value unchanged, and no earlier release has written a dead letter.
func (s *Server) deadLetterMessages() {
	s.Handle(Statement{
		Match: Tagged("values-to-try"), Params: []uint32{pgtype.TextOID}, Columns: []Column{{"unset", pgtype.BoolOID}},
		Run: func(*Call) ([][]any, error) { return [][]any{{false}}, nil },
	})

	s.Handle(Statement{Match: Tagged("try-values"), Run: command("DO")})
	s.Handle(Statement{
		Match: Tagged("values-tried"), Columns: []Column{{"digests", pgtype.TextOID}},
		Run: func(*Call) ([][]any, error) { return [][]any{{"{}"}}, nil },
	})
	s.Handle(Statement{Match: Tagged("upgrade-messages"), Run: command("UPDATE 0")})
}
