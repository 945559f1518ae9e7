package pool

import (
	"errors"
	"maps"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/sink"
)

// Usage is the part of a producer's counters that belongs to one table.
type Usage struct {
	Published     int64
	Rejections    map[string]uint64 // failed produce attempts by reason
	LastRejection sink.Refusal
}

func usageOf(kafka *sink.Producer) (u Usage) {
	u.Published = kafka.Published()
	u.Rejections, u.LastRejection = kafka.Refusals()
	return u
}

// plus returns u with the increase of a producer's counters.
func (u Usage) plus(before, after Usage) Usage {
	u.Published += after.Published - before.Published
	if after.LastRejection.At.After(before.LastRejection.At) {
		u.LastRejection = after.LastRejection
	}
	if maps.Equal(before.Rejections, after.Rejections) {
		return u
	}
	sum := make(map[string]uint64)
	maps.Copy(sum, u.Rejections)
	for reason, n := range after.Rejections {
		if n > before.Rejections[reason] {
			sum[reason] += n - before.Rejections[reason]
		}
	}
	u.Rejections = sum
	return u
}

// usage attributes to a table what its producer counts during the table's turns.
type usage struct {
	mu     sync.Mutex
	total  Usage  // of the finished turns
	before *Usage // of the producer when the current turn began; nil between turns
}

func (u *usage) begin(kafka *sink.Producer) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.before = new(usageOf(kafka))
}

func (u *usage) end(kafka *sink.Producer) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.total, u.before = u.total.plus(*u.before, usageOf(kafka)), nil
}

// Usage returns the table's counters. The caller must not change the map.
func (t *Table) Usage() Usage {
	u := &t.usage
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.before == nil {
		return u.total
	}
	return u.total.plus(*u.before, usageOf(t.worker.kafka))
}

// Histogram registers h for the whole pool, or returns the one of that name which another table has
// registered. A histogram per table would multiply the number of series.
func (t *Table) Histogram(h prometheus.Histogram) prometheus.Histogram {
	if registered, ok := errors.AsType[prometheus.AlreadyRegisteredError](t.worker.pool.options.Registry.Register(h)); ok {
		return registered.ExistingCollector.(prometheus.Histogram)
	}
	return h
}
