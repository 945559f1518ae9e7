package polling

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/delivery"
	"walrelay/internal/timing"
)

type metrics struct {
	polls         prometheus.Counter
	notifications prometheus.Counter
	batchRows     prometheus.Histogram
	batchSeconds  prometheus.Histogram
}

func newMetrics(reg prometheus.Registerer, s *Source) *metrics {
	m := &metrics{
		polls: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "walrelay_polls_total", Help: "Polling queries executed."}),
		notifications: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "walrelay_notifications_total", Help: "Polls triggered by NOTIFY."}),
		batchRows: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "walrelay_poll_rows", Help: "Rows per non-empty poll.", Buckets: prometheus.ExponentialBuckets(1, 4, 8)}),
		batchSeconds: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "walrelay_poll_seconds", Help: "Duration of polling queries.", Buckets: prometheus.ExponentialBuckets(0.0005, 2, 16)}),
	}

	m.batchRows = s.hosting.Histogram(m.batchRows)
	m.batchSeconds = s.hosting.Histogram(m.batchSeconds)
	reg.MustRegister(m.polls, m.notifications,
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "walrelay_polling", Help: "1 while the table is polled."},
			func() float64 { return delivery.Bit(s.State().Phase == PhasePolling) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "walrelay_polling_deaf",
			Help: "1 while neither NOTIFY nor a slot wakes the polls, so that new rows wait for POLLING_INTERVAL."},
			func() float64 {
				st := s.State()
				return delivery.Bit(st.Phase == PhasePolling && st.NotListening && !s.hosting.Woken())
			}))

	return m
}

func (m *metrics) observe(rows int, took time.Duration) {
	m.polls.Inc()
	m.batchSeconds.Observe(took.Seconds())
	if rows > 0 {
		m.batchRows.Observe(float64(rows))
	}
}

// unfinishedCycle is how often a batch that is still in flight is recorded, so that an outage shows while it lasts.
const unfinishedCycle = 10 * time.Second

// timeCycle measures a batch for the host, until end is called.
func (s *Source) timeCycle(began time.Time) (end func()) {
	cycles := s.hosting.Cycles
	if cycles == nil {
		return func() {}
	}

	observe := func() { cycles.Observe(time.Since(began).Seconds()) }
	_, stop := timing.Every(context.Background(), unfinishedCycle, func(context.Context) error {
		observe()
		return nil
	})

	return func() {
		_ = stop() // the check never fails
		observe()
	}
}

// Latency returns the histogram walrelay_poll_seconds.
func (s *Source) Latency() prometheus.Metric { return s.metrics.batchSeconds }
