package monitor

import (
	"context"
	"math/rand/v2"
	"time"

	"walrelay/internal/timing"
)

// A pooled table that another replica publishes is sampled after standbySpacing for each table of the pool.
const (
	standbySpacing     = 500 * time.Millisecond
	maxStandbyInterval = 2 * time.Minute
)

// runPooled samples a pooled table when its state changes or it has a backlog. Otherwise its own
// polls show that no row is pending. It keeps no history and no histogram.
func (m *Monitor) runPooled(ctx context.Context) {
	smp := m.target.newSampler(m.snapshot)
	var sampled time.Time
	published := m.relay.Progress().Published
	observed := time.Now()
	for wait := rand.N(sampleInterval); timing.Sleep(ctx, wait) == nil; wait = sampleInterval {
		p := m.observeProgress()
		snap := m.snapshot()
		last := m.latest.Load()
		m.rate.Store(new(float64(p.Published-published) / max(time.Since(observed), time.Second).Seconds()))
		published = p.Published
		observed = time.Now()

		unchanged := last != nil && stateKeyOf(snap) == smp.stateKey
		interval := idleSampleInterval
		switch {
		case p.Leader && p.Drained && p.Counts.InFlight == 0 && unchanged && last.complete() && time.Since(sampled) < refreshInterval:
			s := *last
			s.At = time.Now()
			smp.setDrained(&s)
			m.contact.end(&s, nil)
			m.latest.Store(&s)
			m.stall.observePending(s.At, false)
			continue
		case last == nil && !p.Leader && !snap.Standby && snap.PausedSince == nil && p.SessionError == nil && time.Since(p.Since) < staleAfter:
			continue // it is starting, like all others
		case last == nil && snap.Standby && time.Since(p.Since) < 2*sampleInterval:
			continue // it may be about to be assigned
		case snap.Standby && (last == nil || last.HasLeader):
			interval = min(max(sampleInterval, time.Duration(m.target.Pooled())*standbySpacing), maxStandbyInterval)
		}

		if unchanged && time.Since(sampled) < interval {
			continue
		}

		s, began, err := m.take(ctx, smp, m.target.Pool, interval)
		delay := s.Pause
		if err == nil {
			sampled = began
			m.stall.observePending(began, s.Pending > 0 || p.Counts.InFlight > 0)
		} else {
			delay = max(delay, idleSampleInterval)
		}

		_ = timing.Sleep(ctx, delay-sampleInterval)
	}
}
