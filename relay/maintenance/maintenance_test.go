package maintenance

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// A repeated error is logged once but counted each time. Errors caused by shutdown are ignored.
func TestFailuresAreLoggedOnce(t *testing.T) {
	var log bytes.Buffer
	f := failures{
		log:       slog.New(slog.NewTextHandler(&log, nil)),
		failing:   "fails",
		recovered: "works",
		count:     prometheus.NewCounter(prometheus.CounterOpts{Name: "failures"}),
	}

	reg := prometheus.NewRegistry()
	reg.MustRegister(f.count)
	ended, end := context.WithCancel(t.Context())
	end()
	one := errors.New("one")
	other := errors.New("other")
	for _, err := range []error{nil, one, one, other, nil, nil, one} {
		f.record(t.Context(), err)
		f.record(ended, errors.New("stopped"))
	}

	var got []string
	for line := range strings.Lines(log.String()) {
		_, message, _ := strings.Cut(strings.TrimSpace(line), "msg=")
		got = append(got, message)
	}
	if want := "fails error=one, fails error=other, works, fails error=one"; strings.Join(got, ", ") != want {
		t.Errorf("logged %q, want %q", got, want)
	}

	metrics, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	if n := metrics[0].Metric[0].Counter.GetValue(); n != 4 {
		t.Errorf("%v failures are counted, want 4", n)
	}
}

func TestStandbyExportsNoGaugeFromItsTimeAsLeader(t *testing.T) {
	reg := prometheus.NewRegistry()
	standby := false
	r := newRetention(Options{Retention: time.Hour, Registry: reg, Log: slog.New(slog.DiscardHandler), IsStandby: func() bool { return standby }})
	r.failures.record(t.Context(), errors.New("denied"))
	r.partitions.ahead.WithLabelValues().Set(1)

	for _, want := range []float64{2, 0} {
		families, err := reg.Gather()
		sum := 0.0
		for _, f := range families {
			sum += f.Metric[0].GetGauge().GetValue()
		}
		if err != nil || sum != want {
			t.Errorf("standby %v: the gauges add up to %v, want %v (%v)", standby, sum, want, err)
		}
		standby = true
	}
}
