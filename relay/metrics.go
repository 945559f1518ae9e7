package relay

import (
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

type metrics struct {
	sessions  *prometheus.CounterVec
	poison    prometheus.Counter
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
		poison: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "walrelay_poison_events_total", Help: "Unpublishable events at which the relay halted."}),
		discarded: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "walrelay_events_given_up_total", Help: "Unpublishable events that were skipped because an operator had marked their row."}),
	}

	reg.MustRegister(m.sessions, m.poison, m.discarded)
	return m
}

func counterValue(c prometheus.Counter) float64 {
	var m dto.Metric
	if c.Write(&m) != nil {
		return 0
	}
	return m.GetCounter().GetValue()
}
