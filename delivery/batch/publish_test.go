package batch

import (
	"errors"
	"testing"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/sink"
)

// idlePublisher has answered for every record.
type idlePublisher struct{ delivery.Publisher }

func (idlePublisher) Waiting() map[string]int { return nil }
func (idlePublisher) DiscardQueued() int      { return 0 }

// Under a lasting quota, every batch has a failure. Sending its acknowledged rows again would use up that quota.
func TestRowsAfterAQuotaFailureAreSettled(t *testing.T) {
	failure := errors.New("failed")
	for cause, want := range map[error]int{failure: 1, sink.ErrOverQuota: 2, sink.ErrAbandoned: 2} {
		b := openResendingBatch(t, 3)
		b.rows = nil // they are produced here
		w := b.Window
		for i, result := range []error{nil, cause, nil} {
			w.Complete(w.Tracker.Add(checkpoint.Row{RowID: int64(i + 1)}, 1), result)
		}

		p := &Publisher{Reader: b.reader, rows: new(OutboxRows)}
		if err := p.produce(t.Context(), t.Context(), b); !errors.Is(err, cause) {
			t.Errorf("the batch ended with %v", err)
		}
		if rows := w.Tracker.Pending(nil, 3); len(rows) != want {
			t.Errorf("after %q, the rows to settle are %v, want %d", cause, rows, want)
		}
	}
}
