package relay

import (
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/delivery"
)

type metrics struct {
	sessions  *prometheus.CounterVec
	changes   *prometheus.CounterVec
	poison    *delivery.Counter
	discarded prometheus.Counter
}

func newMetrics(reg prometheus.Registerer) *metrics {
	m := &metrics{
		sessions: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "walrelay_reconnects_total",
			Help: "Session restarts, by reason: " + strings.Join(reasons(), ", ") + ". " +
				"Routine ones include swept (reconciliation scan), asked (operator request), released (retried dead letters) and left_keep (change from keep). " +
				"Check the log for wal_gap, subscriber (a logical replica of another relay's tables) and recurring failures.",
		}, []string{"reason"}),
		changes: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "walrelay_mode_changes_total", Help: "Switches between streaming and polling, by new mode and cause."}, []string{"to", "cause"}),
		poison: delivery.NewCounter(prometheus.CounterOpts{
			Name: "walrelay_poison_events_total", Help: "Unpublishable events at which the relay halted."}, reg),
		discarded: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "walrelay_events_given_up_total", Help: "Unpublishable events that were skipped because an operator had marked their row."}),
	}

	reg.MustRegister(m.sessions, m.changes, m.discarded)
	return m
}

func asGauge(isSet func() bool) func() float64 {
	return func() float64 { return delivery.Bit(isSet()) }
}
