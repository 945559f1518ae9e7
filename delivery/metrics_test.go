package delivery

import (
	"testing"

	"github.com/prometheus/client_golang/prometheus"
)

// Without the time of its creation, a scraper can miss the increase before the first scrape.
func TestCounterIsExposedWithItsCreation(t *testing.T) {
	reg := prometheus.NewPedanticRegistry()
	c := NewCounter(prometheus.CounterOpts{Name: "rows_total", Help: "Rows."}, reg)
	c.Inc()
	c.Add(2)

	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	if got := families[0].GetMetric()[0].GetCounter(); got.GetValue() != 3 || got.GetCreatedTimestamp() == nil {
		t.Errorf("the counter is exposed as %v", got)
	}
}
