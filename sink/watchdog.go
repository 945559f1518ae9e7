package sink

import (
	"context"
	"errors"
	"time"

	"walrelay/internal/timing"
	"walrelay/sink/seeds"
)

const (
	// A broker should respond within the produce request timeout of 10 s, even if it lost a
	// replica.
	ackWarningAge = 10 * time.Second

	// A client that buffers records but sends none for stallTimeout is replaced: kgo can hang after
	// a broker has expired its producer id. A leaderless partition looks the same, so the timeout
	// doubles until records are acknowledged again.
	stallTimeout    = time.Minute
	maxStallTimeout = time.Hour

	// After that timeout, Kafka must be reachable at this many of the watchdog's ticks, because a client needs a moment
	// to resume after an outage. They need not be consecutive, so that a flapping connection cannot hide a stall.
	stallTicks = 5
)

// watchdog logs when acknowledgements stop and resume, and restarts a stalled client. It returns
// fatal connection errors.
func (p *Producer) watchdog(ctx context.Context) error {
	tick := time.NewTicker(ageInterval)
	defer tick.Stop()

	var silentSince time.Time
	var idle stallDetector
	p.ages.tick(time.Now())

	for {
		select {
		case <-ctx.Done():
			return nil
		case err := <-p.connectivity.fatal:
			return err
		case now := <-tick.C:
			p.ages.tick(now)
			oldest := p.ages.oldest()
			p.failures.observeAge(oldest)
			p.throttle.tick(now)

			quiet := min(now.Sub(time.Unix(0, p.connectivity.lastProduce.Load())), now.Sub(p.throttle.delayEnd()))
			if idle.stalled(oldest, quiet, p.connectivity.connected()) {
				p.log.Warn("the kafka client is stalled although brokers are reachable: replacing it", "outstanding", p.outstanding.Load())
				p.mode.restartStalled()
			}

			switch silent := oldest >= ackWarningAge; {
			case silent && silentSince.IsZero():
				silentSince = now.Add(-oldest)
				p.log.Warn("kafka is not acknowledging records", "outstanding", p.Outstanding(),
					"oldest", oldest.Round(time.Second), "connected", p.connectivity.connected())
			case !silent && !silentSince.IsZero():
				p.log.Info("kafka acknowledges again", "after", now.Sub(silentSince).Round(time.Second))
				silentSince = time.Time{}
			}
		}
	}
}

// stallDetector holds the current stall timeout.
type stallDetector struct {
	timeout time.Duration
	ticks   int // at which Kafka was reachable, since the timeout expired
}

// stalled reports whether the client should be replaced. It is called every second with the age of
// the oldest record and the time since the last produce request.
func (d *stallDetector) stalled(oldest, quiet time.Duration, connected bool) bool {
	if oldest < ackWarningAge {
		d.timeout = stallTimeout
	}
	if min(oldest, quiet) < d.timeout {
		d.ticks = 0
		return false
	}

	if connected {
		d.ticks++
	}
	if d.ticks < stallTicks {
		return false
	}

	d.ticks = 0
	d.timeout = min(2*d.timeout, maxStallTimeout)
	return true
}

// GiveBack discards all queued records, and replaces the client so that in-flight records fail. It
// is for at-least-once delivery only.
func (p *Producer) GiveBack() {
	p.discardQueued(true)
	if p.outstanding.Load() > 0 {
		p.replaceAtOnce()
	}
}

var errStalled = errors.New("the kafka client is stalled")

// ping contacts a broker until one responds, so that connectivity is known before the first event.
func (p *Producer) ping(ctx context.Context) error {
	for failures := 1; ; failures++ {
		if p.Probe(ctx) || timing.Sleep(ctx, backoff(failures)) != nil {
			return nil
		}
	}
}

// Probe reports whether a broker responds, and updates the result of Reachable.
func (p *Producer) Probe(ctx context.Context) bool {
	attempt, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	err := seeds.Ping(attempt, p.client.Load())
	if ctx.Err() == nil {
		p.connectivity.observe(err)
	}
	return err == nil
}
