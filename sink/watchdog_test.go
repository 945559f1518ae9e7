package sink

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/harness"
)

func TestAges(t *testing.T) {
	var a ageTracker
	now := time.Now().Add(-time.Hour)
	a.slots[0].since.Store(now.UnixNano())
	if a.oldest() != 0 {
		t.Error("nothing is outstanding")
	}

	slot := a.add()
	for range 3 * ageSlots {
		now = now.Add(ageInterval)
		a.tick(now)
		a.add()
	}

	if got := a.oldest(); got < time.Hour || got > time.Hour+time.Minute {
		t.Errorf("oldest: %v", got)
	}

	a.remove(slot)
	if got := a.oldest(); got >= time.Hour {
		t.Errorf("oldest: %v after the oldest is gone", got)
	}
	if a.current.Load() != ageSlots-1 {
		t.Errorf("the current slot advanced to an occupied slot: %d", a.current.Load())
	}
}

func TestMissingAcksAreLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &logBuffer{}
		p := offline(t)
		p.log = slog.New(slog.NewTextHandler(log, nil))
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- p.watchdog(ctx) }()
		time.Sleep(time.Minute)
		if s := log.String(); s != "" {
			t.Errorf("nothing was outstanding: %s", s)
		}

		slot := p.ages.add()
		for range 10 {
			time.Sleep(time.Second)
			p.ages.remove(p.ages.add()) // other records are acknowledged meanwhile
		}

		time.Sleep(time.Minute)
		if n := log.count("kafka is not acknowledging records"); n != 1 {
			t.Errorf("logged %d times", n)
		}
		if n := log.count("kafka acknowledges again"); n != 0 {
			t.Error("recovery was logged too early")
		}

		p.ages.remove(slot)
		time.Sleep(time.Minute)
		if n := log.count("kafka acknowledges again"); n != 1 {
			t.Errorf("logged %d times that it is over", n)
		}

		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// Only kgo's errors are logged as warnings, and they are rate-limited.
func TestClientLog(t *testing.T) {
	out := &logBuffer{}
	l := &clientLog{log: slog.New(slog.NewTextHandler(out, nil)), failures: newFailureStats(nil), observe: func(string, []any) {}}
	if l.Level() != kgo.LogLevelInfo { // the level at which kgo reports a failed batch
		t.Errorf("level %v", l.Level())
	}

	for range 100 {
		l.Log(kgo.LogLevelWarn, "unable to open connection to broker", "err", "refused")
		l.Log(kgo.LogLevelError, "unable to request api versions", "err", "refused")
	}
	if n := strings.Count(out.String(), "\n"); n != 1 {
		t.Errorf("%d lines: %s", n, out)
	}
	if !l.shouldWarn("x", time.Now()) || l.shouldWarn("x", time.Now()) || !l.shouldWarn("x", time.Now().Add(2*time.Minute)) {
		t.Error("warnings are not limited to one a minute")
	}

	debug := &clientLog{log: slog.New(slog.NewTextHandler(out, &slog.HandlerOptions{Level: slog.LevelDebug})), failures: newFailureStats(nil)}
	if debug.Level() != kgo.LogLevelInfo {
		t.Errorf("level %v", debug.Level())
	}
}

func TestMetrics(t *testing.T) {
	k := startFake(t)
	p := start(t, k, nil)
	p.send(0, "t", "k", "v")
	p.acks.wait(t, 1)
	harness.Eventually(t, "the Acker has returned", func() bool { return p.Outstanding() == 0 })

	families, err := p.reg.Gather()
	if err != nil {
		t.Fatal(err)
	}

	got := make(map[string]float64)
	for _, f := range families {
		for _, m := range f.GetMetric() {
			labels := ""
			for _, l := range m.GetLabel() {
				labels += "," + l.GetName() + "=" + l.GetValue()
			}
			got[f.GetName()+labels] = m.GetCounter().GetValue() + m.GetGauge().GetValue() + float64(m.GetHistogram().GetSampleCount())
		}
	}

	for name, want := range map[string]float64{
		"walrelay_sink_records_produced_total":           1,
		"walrelay_sink_records_acknowledged_total":       1,
		"walrelay_sink_records_failed_total,class=row":   0,
		"walrelay_sink_records_failed_total,class=topic": 0,
		"walrelay_sink_records_outstanding":              0,
		"walrelay_sink_ack_seconds":                      1,
		"walrelay_sink_topics,state=open":                1,
		"walrelay_sink_connected":                        1,
	} {
		if v, ok := got[name]; !ok || v != want {
			t.Errorf("%s is %v (there: %v), want %v", name, v, ok, want)
		}
	}

	if got["walrelay_sink_record_bytes_total"] < 2 {
		t.Errorf("bytes: %v", got["walrelay_sink_record_bytes_total"])
	}

	kgos := 0
	for name := range got {
		if strings.HasPrefix(name, "walrelay_kafka_") {
			kgos++
		}
	}
	if kgos < 10 {
		t.Errorf("%d metrics of kgo's", kgos)
	}

	// Close unregisters the metrics.
	reg := prometheus.NewRegistry()
	for range 2 {
		cfg := p.cfg
		q, err := New(cfg, reg, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		q.Close(t.Context())
	}

	if left, err := reg.Gather(); err != nil || len(left) > 0 {
		t.Errorf("still registered: %v %v", left, err)
	}
}

// A stalled client is replaced once. Stall detection ignores outages and backs off exponentially.
func TestStalledClientIsReplaced(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.SeedTopics(1, "t"))
	p := start(t, k, func(c *Config) { c.Linger = time.Second })
	p.send(0, "t", "k", "stuck")
	p.mode.restartStalled()
	if err := p.acks.wait(t, 1)[0]; err == nil || Classify(err) != Session {
		t.Fatalf("got %v", err)
	}
	p.log.await(t, "kafka client replaced")

	p.send(1, "t", "k", "taken")
	p.SendNow()
	if failed := p.acks.wait(t, 2); failed[1] != nil {
		t.Fatal(failed[1])
	}
	if n := p.log.count("kafka client replaced"); n != 1 {
		t.Errorf("replaced %d times", n)
	}

	var pt stallDetector
	var ends []int
	for s := range 500 {
		age := time.Duration(s) * time.Second
		if pt.stalled(age, age, s < 100 || s > 200) {
			ends = append(ends, s)
		}
	}
	if !slices.Equal(ends, []int{64, 205, 244, 484}) {
		t.Errorf("replaced after %v s", ends)
	}

	pt.stalled(0, 0, true) // resets the timeout
	for tick := 1; tick <= 2*stallTicks; tick++ {
		if pt.stalled(time.Hour, time.Second, true) {
			t.Error("a client that sends requests counts as stalled")
		}
	}
	for tick := 1; tick <= stallTicks; tick++ {
		if got := pt.stalled(time.Minute, time.Minute, true); got != (tick == stallTicks) {
			t.Errorf("at tick %d after the timeout, stalled is %t", tick, got)
		}
	}
}

// A client needs a moment to send its records after an outage, but repeated outages must not hide a stall.
func TestStallAfterOutage(t *testing.T) {
	for name, c := range map[string]struct {
		connected func(second int) bool
		sendsAt   int // from this second on
		want      []int
	}{
		"it recovers":             {func(s int) bool { return s >= 70 }, 73, nil},
		"it recovers much later":  {func(s int) bool { return s < 30 || s >= 100 }, 103, nil},
		"it remains stalled":      {func(s int) bool { return s >= 70 }, 200, []int{74}},
		"the connection flickers": {func(s int) bool { return s%2 == 1 }, 200, []int{69}},
	} {
		var d stallDetector
		var stalls []int
		for s := range 115 {
			age := time.Duration(s) * time.Second
			quiet := age
			if s >= c.sendsAt {
				quiet = 0
			}
			if d.stalled(age, quiet, c.connected(s)) {
				stalls = append(stalls, s)
			}
		}
		if !slices.Equal(stalls, c.want) {
			t.Errorf("%s: replaced after %v s, want %v", name, stalls, c.want)
		}
	}
}
