package polling

import (
	"log/slog"
	"testing"
	"time"

	"walrelay/internal/engine/delivery"
)

// However late the next session starts, it publishes the remainder itself.
func TestRemainderIsNotRetriedInTheBackground(t *testing.T) {
	s := &Source{Shared: &delivery.Shared{DeadLetters: new(delivery.DeadLetters), Log: slog.New(slog.DiscardHandler)}}
	s.Shared.DeadLetters.Diversion.Begin(true)
	s.Shared.Hints.Remainder = true
	s.cfg.BatchRows = 10
	starts := func() bool {
		started, err := s.startBackgroundRetry(t.Context(), nil, &backgroundRetry{source: s}, []string{"t"}, s.cfg.BatchRows+1)
		if err != nil {
			t.Fatal(err)
		}
		return started
	}

	if starts() {
		t.Error("the remainder has started another background retry")
	}
	if !starts() {
		t.Error("the next background retry is affected too")
	}
}

func TestPostponedBackgroundRetryEndsAtItsLimit(t *testing.T) {
	s := &Source{Shared: &delivery.Shared{Log: slog.New(slog.DiscardHandler)}}
	for waited, want := range map[time.Duration]delivery.RetryStatus{0: delivery.RetryWaiting, pendingLimit: delivery.RetryFinished} {
		r := backgroundRetry{source: s, waitingSince: time.Now().Add(-waited)}
		if status := r.postpone(); status != want {
			t.Errorf("after %v, the status is %v, want %v", waited, status, want)
		}
	}
}
