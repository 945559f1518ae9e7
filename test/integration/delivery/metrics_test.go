package delivery

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"walrelay/internal/localdev"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// observe runs the relay's monitor until the test ends. The returned function scrapes /metrics and
// times the request.
func observe(t *testing.T, r *fixture.Relay) func() (string, time.Duration) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	done := make(chan struct{})
	go func() {
		defer close(done)
		r.Monitor(ctx)
	}()
	t.Cleanup(func() { cancel(); <-done })

	handler := promhttp.HandlerFor(r.Registry, promhttp.HandlerOpts{})
	return func() (string, time.Duration) {
		began := time.Now()
		answer := httptest.NewRecorder()
		handler.ServeHTTP(answer, httptest.NewRequest("GET", "/metrics", nil))
		return answer.Body.String(), time.Since(began)
	}
}

// A relay that starts during a Kafka outage reports the backlog's size and age. While PostgreSQL is
// down, /metrics responds promptly and omits stale values.
func TestBacklogMetricsDuringOutage(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"wal", "polling"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			server := harness.Fresh(t, harness.NoSync())
			f := fixture.New(t, fixture.On(server), fixture.Set("RELAY_MODE", mode), fixture.Set("KAFKA_BROKERS", "127.0.0.1:1"))
			insertCreatedAt(t, f, 1234, "now() - interval '1 hour'")
			f.DB.Exec(t, "CHECKPOINT") // a row that is newer than the latest one cannot have waited for an hour
			r := f.Relay(t)
			metrics := observe(t, r)
			fixture.Await(t, "the rows are counted", func() bool {
				text, _ := metrics()
				return strings.Contains(text, "\noutbox_pending 1234\n") && strings.Contains(text, "\noutbox_lag_seconds 36") && strings.Contains(text, "\noutbox_led 1\n")
			})
			if err := r.Relay.Ready(); err == nil {
				t.Error("the relay is ready while 1234 rows are pending")
			}
			if s := r.Status(); s.Pending == nil || *s.Pending != 1234 || *s.Oldest < 3600 {
				t.Errorf("the status has %+v", s.Backlog)
			}

			if err := server.Control().Stop(fixture.Within(t, fixture.Limit), localdev.Immediate); err != nil {
				t.Fatal(err)
			}

			gone := func() bool {
				text, _ := metrics()
				return !strings.Contains(text, "\noutbox_pending ") && !strings.Contains(text, "\nwalrelay_slot_retained_bytes ")
			}
			fixture.Await(t, "what is not known any more is missing", gone)

			best := time.Hour // best of ten, to tolerate load
			for range 10 {
				_, took := metrics()
				best = min(best, took)
			}
			if best > 50*time.Millisecond {
				t.Errorf("/metrics takes %v with PostgreSQL stopped", best)
			}
			if err := server.Control().Start(t.Context()); err != nil {
				t.Fatal(err)
			}
			fixture.Await(t, "the rows are counted again", func() bool { text, _ := metrics(); return strings.Contains(text, "\noutbox_pending 1234\n") })
		})
	}
}
