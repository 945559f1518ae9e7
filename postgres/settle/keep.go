package settle

import (
	"context"

	"walrelay/checkpoint"
)

// settleKept is Settle for Keep, which never changes the outbox. A published row needs no
// statement, and a dead-lettered row is settled once its dead letter is written.
func (s *Settler) settleKept(ctx context.Context, rows []checkpoint.Pending, out []Outcome) error {
	deadLetters, due := s.deadLetters.lookup(rows)
	for i := range rows {
		if _, buffered := deadLetters[i]; !buffered {
			out[i] = Touched
		}
	}

	if len(due) == 0 {
		return nil
	}
	return s.writeDeadLetters(ctx, rows, out, deadLetters, due)
}
