package delivery

import (
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Counts holds the numbers of rows that a source has read and not yet settled.
type Counts struct {
	InFlight  int // produced and not acknowledged
	Bytes     int64
	Unsettled int // acknowledged and not settled in the table
}

// Metrics holds the counters that both sources share.
type Metrics struct {
	Received *Counter
	Settled  *Counter
	removed  *Counter
	Ignored  *Counter
}

// Counter is a count that the relay can read, and that is also a metric. It is safe for concurrent use.
type Counter struct{ n atomic.Int64 }

// NewCounter registers a counter.
func NewCounter(opts prometheus.CounterOpts, reg prometheus.Registerer) *Counter {
	c := new(Counter)
	desc := prometheus.NewDesc(opts.Name, opts.Help, nil, nil)
	created := time.Now() // which a CounterFunc would not expose
	reg.MustRegister(prometheus.CollectorFunc(func(ch chan<- prometheus.Metric) {
		ch <- prometheus.MustNewConstMetricWithCreatedTimestamp(desc, prometheus.CounterValue, float64(c.Load()), created)
	}))
	return c
}

func (c *Counter) Inc()        { c.n.Add(1) }
func (c *Counter) Add(n int)   { c.n.Add(int64(n)) }
func (c *Counter) Load() int64 { return c.n.Load() }

// View holds the gauge values of the active source.
type View struct {
	Mode    string
	Standby bool
	Counts
}

// NewMetrics registers the counters.
func NewMetrics(reg prometheus.Registerer) Metrics {
	return Metrics{
		Received: NewCounter(prometheus.CounterOpts{
			Name: "walrelay_rows_received_total", Help: "Outbox rows read from PostgreSQL and produced to Kafka."}, reg),
		Settled: NewCounter(prometheus.CounterOpts{
			Name: "walrelay_rows_settled_total", Help: "Rows marked as published or deleted, including rows that already were."}, reg),
		removed: NewCounter(prometheus.CounterOpts{
			Name: "walrelay_rows_removed_total", Help: "Published rows that the application deleted before the relay could mark or delete them."}, reg),
		Ignored: NewCounter(prometheus.CounterOpts{
			Name: "walrelay_rows_ignored_total", Help: "New rows that were not published, because they were not pending. A lower bound while polling."}, reg),
	}
}

// RegisterView registers the gauges. It calls view on each scrape.
func RegisterView(reg prometheus.Registerer, view func() View) {
	gauge := func(name, help string, value func(View) float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 {
			v := view()
			if v.Standby { // the counts are those of its last session as the leader
				v.Counts = Counts{}
			}
			return value(v)
		})
	}

	reg.MustRegister(
		gauge("walrelay_rows_in_flight", "Rows produced to Kafka and not yet acknowledged.", func(v View) float64 { return float64(v.InFlight) }),
		gauge("walrelay_bytes_in_flight", "Bytes of the rows in flight.", func(v View) float64 { return float64(v.Bytes) }),
		gauge("walrelay_rows_unsettled", "Rows acknowledged by Kafka and not yet marked or deleted.", func(v View) float64 { return float64(v.Unsettled) }),
		gauge("walrelay_standby", "1 while another relay holds the advisory lock for the outbox.", func(v View) float64 { return Bit(v.Standby) }))

	for _, mode := range []string{"wal", "polling"} {
		reg.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "walrelay_mode", Help: "1 for the active mode.", ConstLabels: prometheus.Labels{"mode": mode}},
			func() float64 { return Bit(view().Mode == mode) }))
	}
}

// Bit converts a boolean to a gauge value.
func Bit(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
