package monitor

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"walrelay/delivery"
	"walrelay/postgres/state"
)

// A stall starts when rows become pending, not when the last event was published.
func TestStallDuration(t *testing.T) {
	start := time.Now()
	at := func(s int) time.Time { return start.Add(time.Duration(s) * time.Second) }
	duration := func(d *stallDetector, s, oldest int) int {
		return int(d.duration(at(s), time.Duration(oldest)*time.Second).Seconds())
	}

	var d stallDetector
	d.observePublished(at(0), 1)
	d.observePending(at(600), false)
	if got := duration(&d, 605, 0); got != 0 {
		t.Errorf("a quiet outbox: %d", got)
	}

	d.observePending(at(610), true)
	if got := duration(&d, 615, 300); got != 0 {
		t.Errorf("a row of a long transaction, sampled once: %d", got)
	}
	if got := duration(&d, 640, 30); got != 30 {
		t.Errorf("a row pending for 30 s: %d", got)
	}

	d.observePublished(at(641), 2)
	d.observePending(at(640), true) // this sample started before the acknowledgement
	if got := duration(&d, 700, 90); got != 0 {
		t.Errorf("events flow: %d", got)
	}

	d.observePending(at(645), true)
	if got := duration(&d, 705, 1000); got != 64 {
		t.Errorf("nothing since the last acknowledgement: %d", got)
	}

	var restarted stallDetector // started one hour into an outage
	restarted.observePending(at(0), true)
	if got := duration(&restarted, 15, 3600); got != 3600 {
		t.Errorf("after a restart: %d", got)
	}
}

// observed returns the count and the rounded sum of a histogram.
func observed(t *testing.T, h prometheus.Histogram) (uint64, float64) {
	t.Helper()
	var m dto.Metric
	if err := h.Write(&m); err != nil {
		t.Fatal(err)
	}
	return m.GetHistogram().GetSampleCount(), math.Round(m.GetHistogram().GetSampleSum()*10) / 10
}

func TestCycleTimer(t *testing.T) {
	start := time.Now()
	session := start
	var cycles *cycleTimer
	observe := func(ms int, received float64, inFlight int) {
		cycles.observe(start.Add(time.Duration(ms)*time.Millisecond),
			Progress{Leader: true, Since: session, Received: received, Counts: delivery.Counts{InFlight: inFlight}})
	}

	for _, c := range []struct {
		name string
		run  func()
		n    uint64
		sum  float64
	}{
		{"nothing happens", func() { observe(100, 0, 0); observe(200, 0, 0) }, 0, 0},
		{"completed between two ticks", func() { observe(100, 0, 0); observe(200, 5, 0); observe(300, 5, 0) }, 1, 0.1},
		{"more rows keep arriving", func() { observe(100, 0, 0); observe(200, 5, 5); observe(300, 9, 6); observe(400, 12, 7) }, 1, 0.3},
		{"an outage, recorded while it lasts", func() {
			observe(100, 0, 0)
			for ms := 200; ms <= 25_000; ms += 100 {
				observe(ms, 5, 5)
			}
		}, 2, 30.2},
		{"a pause follows the cycle", func() {
			observe(100, 0, 0)
			observe(200, 5, 5)
			cycles.observe(start.Add(time.Minute), Progress{Paused: true, Since: start.Add(time.Second), Received: 5})
		}, 0, 0},
		{"rows are redelivered by the next session", func() {
			observe(100, 0, 0)
			observe(200, 5, 5)
			session = session.Add(time.Second)
			observe(1100, 5, 0)
			observe(1200, 10, 5)
			observe(1300, 10, 0)
		}, 1, 1.2},
		{"the next session has nothing to redeliver", func() {
			observe(100, 0, 0)
			observe(200, 5, 5)
			session = session.Add(time.Second)
			observe(1100, 5, 0)
			observe(9000, 5, 0)
			observe(60_000, 5, 0)
		}, 0, 0},
	} {
		session = start
		cycles = newCycleTimer()
		cycles.session = session
		c.run()
		if n, sum := observed(t, cycles.seconds); n != c.n || sum != c.sum {
			t.Errorf("%s: %d cycles of %v s, want %d of %v s", c.name, n, sum, c.n, c.sum)
		}
	}
}

func TestQuantile(t *testing.T) {
	h := prometheus.NewHistogram(prometheus.HistogramOpts{Name: "x", Buckets: []float64{1, 2, 4}})
	state := func() *dto.Histogram {
		var m dto.Metric
		if err := h.Write(&m); err != nil {
			t.Fatal(err)
		}
		return m.GetHistogram()
	}

	for range 100 {
		h.Observe(100)
	}

	before := state()
	if got := quantile(0.5, before, state()); !math.IsNaN(got) {
		t.Errorf("no observations: %v", got)
	}

	for range 10 {
		h.Observe(1.5)
	}
	if got := quantile(0.5, before, state()); got != 1.5 {
		t.Errorf("the median is %v", got)
	}
	if got := quantile(0.5, nil, state()); got != 4 {
		t.Errorf("above the last bound: %v", got)
	}
}

func TestDeletedRowsHaveTheirOwnAdvice(t *testing.T) {
	var s Status
	s.addGap(state.Gap{Cause: state.CauseDeleted, At: time.Now(), WALOnly: true}, "")
	if got := fmt.Sprint(s.ToDo); !strings.Contains(got, "RELAY_MODE=wal") || strings.Contains(got, "audit") || strings.Contains(got, "0/0") {
		t.Errorf("got %s, want the setting that prevents the loss, and neither a range nor an audit, which cannot find deleted rows", got)
	}
}
