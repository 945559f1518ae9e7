package replication

import (
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/delivery"
)

type metrics struct {
	latency   *weightedHistogram
	swept     prometheus.Counter
	ignored   prometheus.Counter
	confirmed atomic.Uint64 // LSN of the last status update
}

func newMetrics(reg prometheus.Registerer, src *Source) *metrics {
	m := &metrics{
		latency: newWeightedHistogram("walrelay_commit_to_ack_seconds",
			"Time from the commit of an event, by PostgreSQL's clock, to Kafka's acknowledgement. Up to 32 consecutive events share one measurement.",
			prometheus.ExponentialBuckets(0.0005, 2, 22)), // 0.5 ms to 17 min
		swept: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "walrelay_rows_swept_total", Help: "Rows that were not in the stream and were published from the table."}),
		ignored: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "walrelay_messages_ignored_total", Help: "Logical messages with the configured prefix that were not published, because they are not transactional."}),
	}

	reg.MustRegister(m.latency, m.swept, m.ignored,
		gauge("walrelay_settled_lsn", "LSN before which all rows are published and marked or deleted, as a byte offset.",
			func() float64 { return float64(src.Stats().SettledLSN) }),
		gauge("walrelay_confirmed_lsn", "Last LSN confirmed to PostgreSQL, as a byte offset.", func() float64 { return float64(m.confirmed.Load()) }),
		gauge("walrelay_streaming", "1 while the relay streams from the slot.", func() float64 { return delivery.Bit(src.State().Phase == PhaseStreaming) }),
		gauge("walrelay_last_message_age_seconds", "Time since the last replication message from PostgreSQL.",
			func() float64 { return age(src.State().LastMessage) }),
	)

	return m
}

func gauge(name, help string, value func() float64) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value)
}

func age(t time.Time) float64 {
	if t.IsZero() {
		return 0
	}
	return time.Since(t).Seconds()
}

// Latency returns the histogram walrelay_commit_to_ack_seconds.
func (src *Source) Latency() prometheus.Metric { return src.metrics.latency }
