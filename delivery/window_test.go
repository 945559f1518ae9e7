package delivery

import (
	"errors"
	"log/slog"
	"slices"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/checkpoint"
	"walrelay/outbox"
)

// broker is a Publisher that rejects every batch that contains the poison row.
type broker struct {
	poison  int64
	tokens  []uint64
	rows    []int64
	batches [][]int64
	to      Acker
}

func (b *broker) Publish(ev *outbox.Event, token uint64, to Acker) error {
	b.tokens = append(b.tokens, token)
	b.rows = append(b.rows, ev.RowID)
	b.to = to
	return nil
}

func (b *broker) answer() {
	if len(b.rows) == 0 {
		return
	}

	b.batches = append(b.batches, b.rows)
	var err error
	if slices.Contains(b.rows, b.poison) {
		err = errors.New("rejected")
	}

	for _, token := range b.tokens {
		b.to.Acked(token, err)
	}
	b.tokens = nil
	b.rows = nil
}

func (b *broker) Flush()                  {}
func (b *broker) Wake() <-chan struct{}   { return nil }
func (b *broker) Waiting() map[string]int { return nil }
func (b *broker) Revalidate()             {}
func (b *broker) FreeBytes() int64        { return 2 << 20 }
func (b *broker) DiscardQueued() int      { return 0 }

// acker forwards outcomes to the window, as a session does.
type acker struct{ *Window }

func (a acker) Acked(token uint64, err error)          { a.Complete(token, err) }
func (acker) Save(token uint64, to *checkpoint.Record) {}

func TestAcknowledgementDoesNotAllocate(t *testing.T) {
	w := &Window{Tracker: checkpoint.NewTracker(checkpoint.Options{Rows: 128, Settles: true})}
	if err := w.Tracker.Open(0, 0); err != nil {
		t.Fatal(err)
	}

	allocations := testing.AllocsPerRun(100, func() {
		if err := w.Complete(w.Tracker.Add(checkpoint.Row{}, 1), nil); err != nil {
			t.Fatal(err)
		}
	})
	if allocations != 0 {
		t.Errorf("%v allocations for each acknowledged row, want 0", allocations)
	}
}

// inPairs is exactly-once with groups of two rows.
type inPairs struct{ ExactlyOnce }

func (inPairs) IsolationBatch() int { return 2 }

// Isolation narrows a rejected batch down to the poison row.
func TestIsolationFindsRejectedRow(t *testing.T) {
	for name, test := range map[string]struct {
		guarantee Guarantee
		want      [][]int64
	}{
		"at-least-once":                {AtLeastOnce{}, [][]int64{{1, 2, 3, 4, 5}, {1}, {2}, {3}}},
		"exactly-once, one group":      {ExactlyOnce{}, [][]int64{{1, 2, 3, 4, 5}, {1}, {2}, {3}}},
		"exactly-once, several groups": {inPairs{}, [][]int64{{1, 2, 3, 4, 5}, {1, 2}, {3, 4}, {1, 2}, {3}}},
	} {
		t.Run(name, func(t *testing.T) {
			b := &broker{poison: 3}
			reg := prometheus.NewRegistry()
			log := slog.New(slog.DiscardHandler)
			isolation := NewIsolation(test.guarantee)
			deps := &Deps{Publisher: b, Metrics: NewMetrics(reg), RowLimit: 100, Log: log,
				DeadLetters: NewDeadLetters(DeadLetterOptions{Router: oneTopic{}, Registry: reg, Log: log})}

			over := errors.New("a row was rejected")
			for range test.want {
				w := NewWindow(deps, isolation, Session{}, checkpoint.NewTracker(checkpoint.Options{Rows: 8, Settles: true}), nil, nil)
				w.acker = acker{w}
				w.wait = func(func() bool, <-chan struct{}) error {
					if w.Failed() {
						return over
					}
					b.answer()
					return nil
				}
				if err := w.Tracker.Open(0, 0); err != nil {
					t.Fatal(err)
				}

				for id := int64(1); id <= 5 && !w.Failed(); id++ {
					row := checkpoint.Row{RowID: id}
					rejection, err := w.Produce(&outbox.Event{RowID: id}, row, w.Tracker.Add(row, 1))
					if rejection != nil || err != nil && !errors.Is(err, over) {
						t.Fatalf("row %d: %v, %v", id, rejection, err)
					}
				}

				b.answer()
				failure, _ := errors.AsType[*PublishError](w.Failure())
				if failure == nil {
					t.Fatalf("nothing was rejected: %v", b.batches)
				}
				if failure.Alone {
					if failure.Row.RowID != b.poison {
						t.Errorf("isolated row %d, want the poison row", failure.Row.RowID)
					}
					break
				}
				isolation.Start()
			}

			if !slices.EqualFunc(b.batches, test.want, slices.Equal) {
				t.Errorf("Kafka got %v, want %v", b.batches, test.want)
			}
		})
	}
}

// A duplicate acknowledgement fails the window.
func TestDuplicateAcknowledgement(t *testing.T) {
	w := &Window{Tracker: checkpoint.NewTracker(checkpoint.Options{Rows: 8})}
	if err := w.Tracker.Open(0, 0); err != nil {
		t.Fatal(err)
	}

	token := w.Tracker.Add(checkpoint.Row{RowID: 1}, 1)
	if err := w.Complete(token, nil); err != nil {
		t.Errorf("first acknowledgement: %v", err)
	}
	if err := w.Complete(token, nil); !errors.Is(err, checkpoint.ErrToken) {
		t.Errorf("second acknowledgement: %v", err)
	}
	if !w.Failed() {
		t.Error("the window has not failed")
	}
}

// A session waits for Drained and then checks Failed, so the failure must be visible first. The
// race lasts a few instructions, hence the many windows.
func TestFailureIsVisibleOnceDrained(t *testing.T) {
	rejected := errors.New("rejected")
	for range 30 {
		windows := make([]*Window, 5000)
		for i := range windows {
			w := &Window{Tracker: checkpoint.NewTracker(checkpoint.Options{Rows: 1})}
			if err := w.Tracker.Open(0, 0); err != nil {
				t.Fatal(err)
			}
			w.Tracker.Add(checkpoint.Row{RowID: 1}, 1)
			windows[i] = w
		}

		done := make(chan struct{})
		go func() {
			defer close(done)
			for _, w := range windows {
				w.Complete(1, rejected)
			}
		}()

		early := 0
		for _, w := range windows {
			for !w.Drained() {
			}
			if !w.Failed() {
				early++
			}
		}
		if <-done; early > 0 {
			t.Fatalf("%d of %d windows were drained before their failure was visible", early, len(windows))
		}
	}
}

// oneTopic is a router with a single topic.
type oneTopic struct{}

func (oneTopic) Known(*outbox.Event) string  { return "t" }
func (oneTopic) Allows(string) bool          { return true }
func (oneTopic) Key(ev *outbox.Event) []byte { return ev.Key() }
