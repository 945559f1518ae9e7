package operations

import (
	"context"
	"os"
	"regexp"
	"slices"
	"sync"
	"testing"

	metrics "github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"walrelay/relay"
	"walrelay/relay/control"
	"walrelay/test/integration/fixture"
)

// embedded makes the fixture's relay one of an outside program.
func embedded(o *relay.Options) { o.Internal = control.Options{} }

func exports(t *testing.T, r *fixture.Relay, name string) bool {
	t.Helper()
	families, err := r.Registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	return slices.ContainsFunc(families, func(f *dto.MetricFamily) bool { return f.GetName() == name })
}

func TestEmbeddedRelayHasTheCommandsAlertMetrics(t *testing.T) {
	t.Parallel()
	rules, err := os.ReadFile("../../../deploy/prometheus/walrelay.rules.yaml")
	if err != nil {
		t.Fatal(err)
	}

	f := fixture.New(t)
	command := f.Binary(t).Ready(t)
	var needed []string
	fixture.Await(t, "a sample by the command", func() bool {
		needed = nil
		for _, series := range regexp.MustCompile(`(?m)^# TYPE (\w+) `).FindAllStringSubmatch(command.Metrics(t), -1) {
			if regexp.MustCompile(`\b` + series[1] + `(_bucket)?\b`).Match(rules) {
				needed = append(needed, series[1])
			}
		}
		return slices.Contains(needed, "outbox_lag_seconds") && slices.Contains(needed, "walrelay_slot_retained_bytes")
	})
	command.Stop(t)

	r := f.Relay(t, embedded)
	for _, name := range needed {
		fixture.Await(t, "the metric "+name, func() bool { return exports(t, r, name) })
	}
	r.Stop(t)
	if exports(t, r, "outbox_led") || exports(t, r, "walrelay_build_info") {
		t.Error("the relay still looks alive after Run has returned")
	}
}

// Programs for earlier releases call Monitor themselves, and may export walrelay_build_info.
func TestMonitorOverlapsWithRun(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	r := f.Relay(t, embedded, func(o *relay.Options) {
		o.Registry.MustRegister(metrics.NewGauge(metrics.GaugeOpts{Name: "walrelay_build_info", Help: "The program's own."}))
	})

	monitor := func() (stop func()) {
		ctx, cancel := context.WithCancel(t.Context())
		var group sync.WaitGroup
		group.Go(func() { r.Monitor(ctx) })
		t.Cleanup(group.Wait)
		return func() { cancel(); group.Wait() }
	}
	monitored := func() bool { return exports(t, r, "outbox_published_total") && exports(t, r, "outbox_lag_seconds") }

	stopFirst := monitor()
	fixture.Await(t, "metrics while Run and Monitor overlap", monitored)
	stopFirst()
	fixture.Await(t, "metrics after Monitor has returned", monitored)

	stopSecond := monitor()
	r.Stop(t)
	fixture.Await(t, "metrics after Run has returned", monitored)
	stopSecond()
	if monitored() || !exports(t, r, "walrelay_build_info") {
		t.Error("after Run and Monitor, the samples must be gone and the program's own metric must remain")
	}
}
