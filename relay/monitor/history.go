package monitor

import (
	"math"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

const (
	historyStep  = 5 * time.Second
	historyTime  = 15 * time.Minute
	latencySteps = 12 // latency quantiles cover one minute
)

// History holds the time series of the status page, oldest value first. Unknown values are nil.
type History struct {
	StepSeconds float64    `json:"step_seconds"`
	Until       time.Time  `json:"until"`
	Rate        []*float64 `json:"events_per_second"`
	Pending     []*float64 `json:"pending"`
	Oldest      []*float64 `json:"oldest_seconds"`
	SlotLag     []*float64 `json:"slot_lag_bytes"`
	Retained    []*float64 `json:"slot_retained_bytes"`
}

// Latency holds the quantiles of one stage over the last minute, in milliseconds.
type Latency struct {
	Stage  string  `json:"stage"`
	Median float64 `json:"p50_ms"`
	P95    float64 `json:"p95_ms"`
	P99    float64 `json:"p99_ms"`
}

// stages names the latency histograms, in the order of point.buckets. The names appear in JSON.
var stages = [...]string{"table read by a poll", "sent until acknowledged", "committed until acknowledged"}

// history keeps one point per historyStep for historyTime.
type history struct {
	mu struct {
		sync.Mutex
		points []point // the oldest first
	}
}

type point struct {
	at                             time.Time
	published                      float64
	pending, oldest, lag, retained *float64
	buckets                        [len(stages)]*dto.Histogram // cumulative since the start
}

// record appends a point. s is nil if there is no current sample.
func (h *history) record(snap Snapshot, s *sample) {
	p := point{at: time.Now(), published: float64(snap.Progress.Published)}
	if s != nil && s.lagKnown() {
		p.oldest = new(s.Oldest.Seconds())
	}
	if s != nil && s.sized() {
		p.pending = new(float64(s.Pending))
	}
	if s != nil && s.Slot != nil && !s.Slot.Unfinished() {
		p.lag = new(float64(s.Slot.lag()))
		p.retained = new(float64(s.Slot.retained()))
	}

	for i, histogram := range [...]prometheus.Metric{snap.PollQuery, snap.ProduceToAck, snap.CommitToAck} {
		var m dto.Metric
		if histogram != nil && histogram.Write(&m) == nil {
			p.buckets[i] = m.GetHistogram()
		}
	}

	h.mu.Lock()
	defer h.mu.Unlock()

	h.mu.points = append(h.mu.points, p)
	if extra := len(h.mu.points) - int(historyTime/historyStep) - 1; extra > 0 {
		h.mu.points = append(h.mu.points[:0], h.mu.points[extra:]...)
	}
}

// series returns the time series and the latest rate in events per second, which is nil until there
// are two points.
func (h *history) series() (History, *float64) {
	h.mu.Lock()
	defer h.mu.Unlock()

	all := History{StepSeconds: historyStep.Seconds()}
	var rate *float64
	for i, p := range h.mu.points {
		if i == 0 {
			continue // a rate needs a previous point
		}

		last := h.mu.points[i-1]
		rate = new((p.published - last.published) / p.at.Sub(last.at).Seconds())
		all.Until = p.at
		all.Rate = append(all.Rate, rate)
		all.Pending = append(all.Pending, p.pending)
		all.Oldest = append(all.Oldest, p.oldest)
		all.SlotLag = append(all.SlotLag, p.lag)
		all.Retained = append(all.Retained, p.retained)
	}

	return all, rate
}

// latencies returns the quantiles of the stages that had observations in the last minute.
func (h *history) latencies() []Latency {
	h.mu.Lock()
	defer h.mu.Unlock()

	if len(h.mu.points) < 2 {
		return nil
	}

	last := h.mu.points[len(h.mu.points)-1]
	first := h.mu.points[max(0, len(h.mu.points)-1-latencySteps)]
	var all []Latency
	for i, stage := range stages {
		at := func(q float64) float64 {
			return quantile(q, first.buckets[i], last.buckets[i]) * 1000
		}
		if l := (Latency{stage, at(0.5), at(0.95), at(0.99)}); !math.IsNaN(l.Median) {
			all = append(all, l)
		}
	}

	return all
}

// quantile returns the q-quantile of the observations between two states of a histogram, or NaN if
// there are none. Like Prometheus, it interpolates linearly within a bucket.
func quantile(q float64, first, last *dto.Histogram) float64 {
	total := float64(last.GetSampleCount() - first.GetSampleCount())
	if last == nil || total <= 0 {
		return math.NaN()
	}

	below := 0.0
	bound := 0.0
	for i, b := range last.GetBucket() {
		upTo := float64(b.GetCumulativeCount())
		if i < len(first.GetBucket()) {
			upTo -= float64(first.GetBucket()[i].GetCumulativeCount())
		}
		if upTo >= q*total {
			return bound + (b.GetUpperBound()-bound)*(q*total-below)/(upTo-below)
		}

		below = upTo
		bound = b.GetUpperBound()
	}

	return bound
}
