package retry

import (
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"time"

	"walrelay/internal/engine/delivery"
)

// However late the next session starts, it publishes the remainder itself.
func TestRemainderIsNotRetriedInTheBackground(t *testing.T) {
	rt := &Retrier{shared: &delivery.Shared{DeadLetters: new(delivery.DeadLetters), Log: slog.New(slog.DiscardHandler)}}
	rt.shared.DeadLetters.Diversion.Begin(true)
	rt.remainder = true
	rt.batchRows = 10
	starts := func() bool {
		started, err := rt.startBackgroundRetry(t.Context(), nil, &backgroundRetry{retrier: rt}, []string{"t"}, rt.batchRows+1)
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

func TestBackgroundRetryLogsOnlyAFewTopics(t *testing.T) {
	var log strings.Builder
	rt := &Retrier{shared: &delivery.Shared{DeadLetters: new(delivery.DeadLetters), Log: slog.New(slog.NewTextHandler(&log, nil))}}
	rt.shared.DeadLetters.Diversion.Begin(true)
	var topics []string
	for i := range 5000 {
		topics = append(topics, "t"+strconv.Itoa(i))
	}

	if _, err := rt.startBackgroundRetry(t.Context(), nil, &backgroundRetry{retrier: rt}, topics, len(topics)); err != nil {
		t.Fatal(err)
	}

	if want := `topics="[t0 t1 t2 t3 t4 t5 t6 t7 t8 t9]" topic_count=5000`; !strings.Contains(log.String(), want) {
		t.Errorf("the log lacks %s: %.300s", want, log.String())
	}
	if diverted := len(rt.shared.DeadLetters.Diversion.Topics()); diverted != len(topics) {
		t.Errorf("%d topics are diverted, want %d", diverted, len(topics))
	}
}

func TestPostponedBackgroundRetryEndsAtItsLimit(t *testing.T) {
	rt := &Retrier{shared: &delivery.Shared{Log: slog.New(slog.DiscardHandler)}}
	for waited, want := range map[time.Duration]delivery.RetryStatus{0: delivery.RetryWaiting, pendingLimit: delivery.RetryFinished} {
		r := backgroundRetry{retrier: rt, waitingSince: time.Now().Add(-waited)}
		if status := r.postpone(); status != want {
			t.Errorf("after %v, the status is %v, want %v", waited, status, want)
		}
	}
}
