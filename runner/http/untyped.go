package http

import (
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// untyped drops the type of gauges named *_total, a suffix that promtool allows only for counters.
// The Kafka client exports two of them, and renaming them would break dashboards.
func untyped(from prometheus.Gatherer) prometheus.Gatherer {
	return prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
		families, err := from.Gather()
		for _, f := range families {
			if f.GetType() != dto.MetricType_GAUGE || !strings.HasSuffix(f.GetName(), "_total") {
				continue
			}
			f.Type = dto.MetricType_UNTYPED.Enum()
			for _, m := range f.GetMetric() {
				m.Untyped = &dto.Untyped{Value: m.GetGauge().Value}
				m.Gauge = nil
			}
		}
		return families, err
	})
}
