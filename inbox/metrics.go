package inbox

import (
	"errors"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Values of the label reason of walrelay_inbox_events_failed_total, as in the relay's outbox_set_aside.
const (
	failedPoison = "poison"
	failedBehind = "behind"
)

// Values of the label reason of walrelay_inbox_records_skipped_total.
const (
	skippedDeleted = "deleted"
	skippedByStart = "start_offset"
)

// Values of the label result of walrelay_inbox_rewinds_total.
const (
	rewindDone      = "rewound"
	rewindRefused   = "refused"
	rewindUnchecked = "unchecked"
)

// metrics is the collector of a consumer name. All calls of Run with that name and the same registry share it.
type metrics struct {
	registered bool // otherwise, nothing is measured that costs time

	handled, duplicates        prometheus.Counter
	failed, skipped, rewinds   *prometheus.CounterVec
	handlerTime, timeToEffect  prometheus.Histogram
	ready, stalled             *prometheus.Desc
	deadLetters, oldestLetters *prometheus.Desc

	mu      sync.Mutex
	running map[*health]struct{}
}

// newMetrics registers the metrics of consumer, unless registry is nil or already has them.
func newMetrics(registry prometheus.Registerer, consumer string) (*metrics, error) {
	consumer = validText(consumer)
	m := &metrics{
		registered: registry != nil,
		running:    map[*health]struct{}{},

		handled: prometheus.NewCounter(prometheus.CounterOpts{Name: "walrelay_inbox_events_handled_total",
			Help: "Events that have taken effect.", ConstLabels: prometheus.Labels{"consumer": consumer}}),
		duplicates: prometheus.NewCounter(prometheus.CounterOpts{Name: "walrelay_inbox_events_duplicate_total",
			Help: "Events that had already taken effect.", ConstLabels: prometheus.Labels{"consumer": consumer}}),
		failed: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "walrelay_inbox_events_failed_total",
			Help: "Failed events stored, by reason: poison (an error) or behind (blocked).", ConstLabels: prometheus.Labels{"consumer": consumer}}, []string{"reason"}),
		skipped: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "walrelay_inbox_records_skipped_total",
			Help: "Offsets never handled: deleted or start_offset.", ConstLabels: prometheus.Labels{"consumer": consumer}}, []string{"reason"}),
		rewinds: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "walrelay_inbox_rewinds_total",
			Help:        "Partitions whose database may have lost events: rewound, refused or unchecked.",
			ConstLabels: prometheus.Labels{"consumer": consumer}}, []string{"result"}),

		handlerTime: prometheus.NewHistogram(prometheus.HistogramOpts{Name: "walrelay_inbox_handler_seconds",
			Help: "Duration of the handler's calls.", ConstLabels: prometheus.Labels{"consumer": consumer},
			Buckets: prometheus.ExponentialBuckets(0.0005, 2, 18)}), // 0.5 ms to 66 s
		timeToEffect: prometheus.NewHistogram(prometheus.HistogramOpts{Name: "walrelay_inbox_created_to_effect_seconds",
			Help: "Time from created_at, if the record has it, to the effect's commit.", ConstLabels: prometheus.Labels{"consumer": consumer},
			Buckets: prometheus.ExponentialBuckets(0.002, 2, 26)}), // 2 ms to 19 h

		ready: prometheus.NewDesc("walrelay_inbox_ready", "1 if the consumer is ready.", nil, prometheus.Labels{"consumer": consumer}),
		stalled: prometheus.NewDesc("walrelay_inbox_stalled_seconds",
			"Longest time for which a partition with fetched events has finished none.", nil, prometheus.Labels{"consumer": consumer}),
		deadLetters: prometheus.NewDesc("walrelay_inbox_dead_letters",
			"Failed events that wait. Absent if unknown.", nil, prometheus.Labels{"consumer": consumer}),
		oldestLetters: prometheus.NewDesc("walrelay_inbox_oldest_dead_letter_seconds",
			"Age of the oldest failed event, or 0. Absent if unknown.", nil, prometheus.Labels{"consumer": consumer}),
	}
	if registry == nil {
		return m, nil
	}

	// A series that appears with its first increment would show no increase.
	for counter, values := range map[*prometheus.CounterVec][]string{
		m.failed:  {failedPoison, failedBehind},
		m.skipped: {skippedDeleted, skippedByStart},
		m.rewinds: {rewindDone, rewindRefused, rewindUnchecked},
	} {
		for _, value := range values {
			counter.WithLabelValues(value)
		}
	}

	err := registry.Register(m)
	if already, found := errors.AsType[prometheus.AlreadyRegisteredError](err); found {
		if existing, ours := already.ExistingCollector.(*metrics); ours {
			return existing, nil
		}
	}
	return m, err
}

func (m *metrics) collectors() []prometheus.Collector {
	return []prometheus.Collector{m.handled, m.duplicates, m.failed, m.skipped, m.rewinds, m.handlerTime, m.timeToEffect}
}

// Describe implements prometheus.Collector.
func (m *metrics) Describe(descs chan<- *prometheus.Desc) {
	for _, c := range m.collectors() {
		c.Describe(descs)
	}
	for _, desc := range []*prometheus.Desc{m.ready, m.stalled, m.deadLetters, m.oldestLetters} {
		descs <- desc
	}
}

// Collect implements prometheus.Collector. The gauges describe the worst of the running consumers.
func (m *metrics) Collect(values chan<- prometheus.Metric) {
	for _, c := range m.collectors() {
		c.Collect(values)
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	ready := min(len(m.running), 1)
	var stalled time.Duration
	var letters *backlog
	for h := range m.running {
		if h.ready() != nil {
			ready = 0
		}
		_, longest := h.queues.longestStall()
		stalled = max(stalled, longest)
		if known := h.backlog.Load(); known != nil {
			letters = known
		}
	}

	values <- prometheus.MustNewConstMetric(m.ready, prometheus.GaugeValue, float64(ready))
	values <- prometheus.MustNewConstMetric(m.stalled, prometheus.GaugeValue, stalled.Seconds())
	if letters != nil {
		values <- prometheus.MustNewConstMetric(m.deadLetters, prometheus.GaugeValue, float64(letters.events))
		values <- prometheus.MustNewConstMetric(m.oldestLetters, prometheus.GaugeValue, letters.oldestSeconds)
	}
}

// observe includes h in the gauges until stop is called.
func (m *metrics) observe(h *health) (stop func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.running[h] = struct{}{}

	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.running, h)
	}
}

// committed counts events whose effects have just been committed.
func (m *metrics) committed(events ...Event) {
	if !m.registered {
		return
	}

	m.handled.Add(float64(len(events)))
	now := time.Now()
	for i := range events {
		if created, err := time.Parse(time.RFC3339, events[i].createdAt()); err == nil {
			m.timeToEffect.Observe(max(now.Sub(created), 0).Seconds()) // the clocks can differ
		}
	}
}
