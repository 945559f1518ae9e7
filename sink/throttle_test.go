package sink

import (
	"log/slog"
	"testing"
	"time"
)

func TestThrottleIncidents(t *testing.T) {
	log := &logBuffer{}
	th := &throttle{log: slog.New(slog.NewTextHandler(log, nil))}
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	if !th.record(at(0), 2*time.Second) || th.record(at(1), 2*time.Second) || th.record(at(10), time.Second) {
		t.Error("only the first delay should start an incident")
	}
	if got := th.seconds(); got != 4 {
		t.Errorf("throttled for %v s, want 4", got)
	}

	for i, want := range []int{0, 1, 1} {
		th.tick(at(40 + int64(i)))
		if got := log.count("kafka is no longer throttling the relay"); got != want {
			t.Errorf("after %d s the end was logged %d times, want %d", 40+i, got, want)
		}
	}

	if !th.record(at(50), time.Second) {
		t.Error("a later delay should start another incident")
	}
}
