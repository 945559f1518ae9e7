package monitor

import (
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/relay/monitor/probe"
)

// Only a query that is slow every time may suspend the metrics.
func TestPacer(t *testing.T) {
	const ms = time.Millisecond
	locked := fmt.Errorf("count: %w", &pgconn.PgError{Code: "55P03"})
	timedOut := fmt.Errorf("count: %w", &pgconn.PgError{Code: "57014"})

	type query struct {
		took  time.Duration
		err   error
		pause time.Duration
	}

	for name, queries := range map[string][]query{
		"fast":                  {{5 * ms, nil, 0}, {5 * ms, nil, 100 * ms}},
		"slow once":             {{5 * ms, nil, 0}, {1900 * ms, nil, 100 * ms}, {5 * ms, nil, 100 * ms}},
		"always slow":           {{time.Second, nil, 0}, {time.Second, nil, 20 * time.Second}, {5 * ms, nil, 100 * ms}},
		"a lock of ten seconds": {{2000 * ms, locked, 0}, {4000 * ms, locked, 0}, {1900 * ms, nil, 0}},
		"statement timeouts":    {{30 * time.Second, timedOut, 0}, {30 * time.Second, timedOut, maxPause}},
	} {
		var p pacer
		for i, q := range queries {
			if got := p.pause(q.took, nil, q.err); got != q.pause {
				t.Errorf("%s: the pause after query %d is %v, want %v", name, i+1, got, q.pause)
			}
		}
	}
}

// A sampler without a connection would panic if it counted.
func TestSlowCountIsNotRepeatedWithEverySample(t *testing.T) {
	var db sampler
	s := sample{At: time.Now()}
	db.count.rows = 600_000
	db.count.next = s.At.Add(time.Second)
	if err := db.countBacklog(t.Context(), &s, probe.Backlog{}); err != nil || db.count.rows != 600_000 || !s.complete() {
		t.Errorf("got %d rows, %v, %v", db.count.rows, s.Failed, err)
	}
}
