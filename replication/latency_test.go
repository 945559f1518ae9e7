package replication

import (
	"math"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/postgres"
)

// timedSession acknowledges events as a streaming session does.
type timedSession struct{ *producer }

func newTimedSession(tb testing.TB) timedSession {
	e := &env{clock: new(postgres.Clock), metrics: newMetrics(prometheus.NewRegistry(), new(Source))}
	x := &producer{env: e, tracker: checkpoint.NewTracker(checkpoint.Options{Rows: windowRows})}
	x.window = &delivery.Window{Tracker: x.tracker}
	if err := x.tracker.Open(1, 1); err != nil {
		tb.Fatal(err)
	}
	return timedSession{x}
}

// publish has n events in flight at once, and then acknowledges them.
func (s timedSession) publish(n int, committed time.Time) {
	var last uint64
	for range n {
		s.tracker.Available()
		last = s.tracker.Add(checkpoint.Row{}, 1)
		s.probe.start(last, committed)
	}
	for token := last + 1 - uint64(n); token <= last; token++ {
		s.Acked(token, nil)
	}
}

func TestLatencyWeighsAStallByItsEvents(t *testing.T) {
	x := newTimedSession(t)
	for range 30 {
		x.publish(1, time.Now())
	}

	x.publish(700, time.Now().Add(-10*time.Hour))
	var m dto.Metric
	if err := x.env.metrics.latency.Write(&m); err != nil {
		t.Fatal(err)
	}

	h := m.GetHistogram()
	prompt := h.GetBucket()[len(h.GetBucket())-1].GetCumulativeCount()
	if hours := math.Round(h.GetSampleSum() / 36_000); h.GetSampleCount() != 730 || prompt != 30 || hours != 700 {
		t.Errorf("%d events, %d of them prompt, and %v delays in the sum; want 730, 30 and 700", h.GetSampleCount(), prompt, hours)
	}
}

// BenchmarkLatencyProbe measures what timing adds to each event of a backlog.
func BenchmarkLatencyProbe(b *testing.B) {
	x := newTimedSession(b)
	committed := time.Now()
	token := uint64(0)
	for b.Loop() {
		token++
		x.probe.start(token, committed)
		if from, weight := x.probe.stop(token, x.tracker.InFlight() == 1); weight > 0 {
			x.env.metrics.latency.observe(x.env.clock.Since(time.Unix(0, from)).Seconds(), weight)
		}
	}
}
