// Package monitor derives the metrics, readiness and status of a relay from two inputs: a Snapshot
// of the relay's memory and a periodic sample of PostgreSQL. Requests are answered from memory, so
// they do not block while PostgreSQL or Kafka is unavailable. Users may not rely on this package.
package monitor

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"walrelay/delivery"
	"walrelay/internal/panics"
	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/table"
)

const (
	sampleInterval     = 5 * time.Second
	idleSampleInterval = 15 * time.Second // if no row is pending and none has arrived
	staleAfter         = 30 * time.Second // lifetime of a sample; extended if sampling is slow
	slowSample         = 40 * time.Second // further lifetime while the next sample is taken; exceeds the timeout of a query
	progressInterval   = 100 * time.Millisecond
	wakeInterval       = 500 * time.Millisecond // between checks, without I/O, of whether a sample is needed early
)

// ReasonSwept is the Failure.Reason of a session that the relay ended on purpose, to publish
// pending rows that its periodic table scan found. It is not reported as the last error.
const ReasonSwept = "swept"

// Target is the outbox that is sampled.
type Target struct {
	Outbox      table.Outbox
	Slot        *slot.Manager
	PollingOnly bool           // RELAY_MODE=polling
	DropsSlot   bool           // RELAY_MODE=auto, which drops a slot that retains too much WAL
	Pool        *postgres.Pool // lends a connection for each sample; nil keeps one open
	Pooled      func() int     // the number of tables in its pool; nil if it is in none

	Ignored *delivery.IgnoredRows // is told of those that a sample finds; Peek needs none
}

// Relay is the monitored relay. Its methods must be safe for concurrent use and must not block.
type Relay interface {
	Progress() Progress
	Snapshot() Snapshot
}

// Monitor reports on one relay. It is a prometheus.Collector and is safe for concurrent use.
type Monitor struct {
	target Target
	relay  Relay
	log    *slog.Logger

	running      atomic.Bool
	sampling     atomic.Bool             // a sample is being taken, and the previous attempt succeeded
	latest       atomic.Pointer[sample]  // nil before the first sample
	sessionError atomic.Pointer[Failure] // kept after the relay has recovered
	rate         atomic.Pointer[float64] // events per second of a pooled table
	ignoredAtAck atomic.Int64            // Progress.Ignored at the last acknowledgement
	stall        stallDetector
	contact      contactLog
	cycles       *cycleTimer
	history      history
}

// New returns a monitor. Until Run is called, it reports only what the snapshot contains.
func New(target Target, r Relay, log *slog.Logger) *Monitor {
	return &Monitor{target: target, relay: r, log: log, cycles: newCycleTimer()}
}

func (m *Monitor) snapshot() Snapshot {
	snap := m.relay.Snapshot().present()
	snap.LastAck = m.stall.lastAcked()
	return snap
}

func (t *Target) newSampler(snapshot func() Snapshot) *sampler {
	return &sampler{outbox: t.Outbox, slots: t.Slot, snapshot: snapshot, ignoredRows: t.Ignored, pooled: t.Pooled != nil, pollingOnly: t.PollingOnly}
}

// Run samples the relay and PostgreSQL until ctx is cancelled.
func (m *Monitor) Run(ctx context.Context) {
	m.running.Store(true)
	defer m.running.Store(false)

	if m.target.Pooled != nil {
		m.runPooled(ctx)
		return
	}

	var group sync.WaitGroup
	group.Go(func() { panics.Run(ctx, m.sampleDatabase) })
	group.Go(func() { panics.Run(ctx, m.trackProgress) })

	for ; ctx.Err() == nil; _ = timing.Sleep(ctx, historyStep) {
		m.history.record(m.snapshot(), m.current())
	}
	group.Wait()
}

func (m *Monitor) trackProgress(ctx context.Context) {
	for timing.Sleep(ctx, progressInterval) == nil {
		m.cycles.observe(time.Now(), m.observeProgress())
	}
}

func (m *Monitor) observeProgress() Progress {
	p := m.relay.Progress()
	if m.stall.observePublished(time.Now(), p.Published) {
		m.ignoredAtAck.Store(int64(p.Ignored))
	}
	m.sessionError.Store(m.lastSessionError(p))
	return p
}

// lastSessionError returns the error in p, or else the last one that was observed, or nil.
func (m *Monitor) lastSessionError(p Progress) *Failure {
	if e := p.SessionError; e != nil && e.Reason != ReasonSwept {
		return e
	}
	return m.sessionError.Load()
}

func (m *Monitor) sampleDatabase(ctx context.Context) {
	smp := m.target.newSampler(m.snapshot)
	pool := m.target.Pool
	if pool == nil {
		pool = postgres.NewPool(smp.outbox.Database, 1)
		defer pool.CloseIdle()
	}

	received := 0.0
	for ctx.Err() == nil {
		idle := false
		before := m.relay.Progress()
		s, began, err := m.take(ctx, smp, pool, 0)
		switch {
		case ctx.Err() != nil:
			return
		case err == nil:
			p := m.relay.Progress()
			m.stall.observePending(began, s.Pending > 0 || p.Counts.InFlight > 0)
			idle = p.Received == received && s.Counted && s.Pending == 0 && p.Leader && !s.WALOnly && s.slotLagNow().Unconfirmed == 0
			received = p.Received
		}

		m.awaitNextSample(ctx, before, s.Pause, func() bool { return idle && m.relay.Progress().Received == received })
	}
}

// awaitNextSample returns early if the relay has begun to publish or to pause, or its session has missed an answer. None of
// that happens to an idle relay. sampled is the relay's progress when the last attempt began.
func (m *Monitor) awaitNextSample(ctx context.Context, sampled Progress, pause time.Duration, idle func() bool) {
	began := time.Now()
	due := max(sampleInterval, pause)
	for timing.Sleep(ctx, wakeInterval) == nil {
		waited := time.Since(began)
		p := m.relay.Progress()
		started := (p.Leader && !sampled.Leader) || (p.Paused && !sampled.Paused)
		if (started && waited >= pause) || m.contact.get().needsSample(p, time.Now(), waited >= pause) {
			return
		}
		if waited < due {
			continue
		}

		// New rows end the longer wait, or the start of a bulk import would be reported as no backlog.
		if due >= idleSampleInterval || !idle() {
			return
		}
		due += sampleInterval
	}
}

// take takes a sample and makes it the latest, or logs why it cannot. It sets s.Pause in either case.
func (m *Monitor) take(ctx context.Context, smp *sampler, pool *postgres.Pool, extended time.Duration) (s sample, began time.Time, err error) {
	m.sampling.Store(smp.lastError == "")
	defer m.sampling.Store(false)

	m.contact.begin(time.Now())
	s, began, err = smp.take(ctx, pool)
	m.contact.end(&s, err)
	s.Took = time.Since(began)
	s.Extended = extended
	if err == nil || postgres.IsTimeout(err) { // any other failure is no load
		s.Pause = smp.pace.pause(s.Took-s.CountTook, append(s.Failed[:], err)...)
	}

	switch {
	case ctx.Err() != nil:
	case err == nil:
		smp.lastError = ""
		s.logFailures(m.log, m.latest.Swap(&s))
		smp.warnOfZeroTime(m.log)
		smp.warnOfFilter(m.log, m.excludingFilter(&s))
		smp.warnOfRowLock(m.log, &s)
	case err.Error() != smp.lastError:
		smp.lastError = err.Error()
		level := slog.LevelDebug // the relay's own session reports an unreachable server or a missing table
		if postgres.IsTimeout(err) {
			level = slog.LevelWarn
		}
		m.log.Log(ctx, level, "cannot count pending rows", "error", err)
	}

	return s, began, err
}

// current returns the latest sample, or nil if it is stale.
func (m *Monitor) current() *sample {
	s := m.latest.Load()
	if s == nil || !m.running.Load() {
		return nil
	}

	lifetime := staleAfter + s.Pause + 2*s.Took + s.Extended
	if m.sampling.Load() {
		lifetime += slowSample
	}
	if time.Since(s.At) > lifetime {
		return nil
	}

	return s
}

// lag returns how long the oldest pending row has waited. If Kafka has acknowledged nothing since the
// sample, that row is still pending and has aged.
func (m *Monitor) lag(s *sample) time.Duration {
	switch {
	case s.Pending == 0:
		return 0
	case s.Elsewhere, m.stall.lastAcked().After(s.At):
		return s.Oldest
	}
	return s.Oldest + time.Since(s.At)
}
