package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"walrelay/internal/localdev/child"
)

const (
	rowsPerCommit  = 10
	firstRate      = 5_000 // events per second in the first step
	rateStep       = 5_000
	maxMedian      = 20 * time.Millisecond // highest p50 at which a rate counts as sustained
	finalRunFactor = 10                    // length of the final run, in multiples of --for
	writerEvents   = 25_000                // writersAlone commits this many events per second of --for
)

// sustained raises the rate until the relay or the writers fall short, then holds the last
// sustained rate for a longer run.
func (b *bench) sustained(ctx context.Context) error {
	d, err := b.database(ctx, "sustained")
	if err != nil {
		return err
	}
	return errors.Join(d.sustain(ctx), d.close())
}

func (d *database) sustain(ctx context.Context) error {
	if err := d.slots(ctx, "mark"); err != nil {
		return err
	}

	r := launch{url: d.url(), slot: d.slot("mark"), after: "mark"}
	p, err := d.start(ctx, r)
	if err != nil {
		return err
	}
	defer p.Kill()
	defer d.deleteTopics(p.topic)
	if err := d.awaitRelay(ctx, r, p); err != nil {
		return err
	}

	good := 0
	for rate := firstRate; ; rate += rateStep {
		l, err := d.measureLatency(ctx, p, rate, rowsPerCommit)
		if err != nil {
			return err
		}
		d.recordSustained(l)
		if !keptUp(l) {
			break
		}
		good = rate
	}
	if good == 0 {
		d.result.record("sustained, 10 rows a transaction, mark", 0, "events/s")
		return nil
	}

	last := d.duration
	d.duration *= finalRunFactor
	l, err := d.measureLatency(ctx, p, good, rowsPerCommit)
	d.duration = last
	if err != nil {
		return err
	}

	d.recordSustained(l)
	peak, err := child.Peak(p.Pid())
	if err != nil {
		return errors.Join(err, p.checkRunning())
	}

	of := fmt.Sprintf(", %d rows a transaction, mark, for %v", rowsPerCommit, time.Duration(l.Seconds)*time.Second)
	d.result.record("sustained"+of, l.Achieved, "events/s")
	d.result.record("p50"+of, l.Relay.P50, "ms")
	d.result.record("p99"+of, l.Relay.P99, "ms")
	d.result.record("peak RSS"+of, mib(peak), "MiB")
	if err := p.stop(); err != nil {
		return err
	}
	return d.writersAlone(ctx)
}

// holdRate returns a trial that measures the resources that a relay needs for a rate. The achieved rate
// counts until the last row is marked, because a relay can postpone its updates only for a while.
func holdRate(rate int) peerTrial {
	return func(d *database, ctx context.Context, p peer, r *peerResult) (err error) {
		proc, _, err := d.startPeer(ctx, p)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, d.stopPeer(proc)) }()

		l, err := d.measureLatency(ctx, proc, rate, rowsPerCommit)
		if err != nil {
			return err
		}

		d.recordSustained(l)
		if _, err := d.awaitAllMarked(ctx, d.latencyEvents(rate)); err != nil {
			return err
		}

		var marked, size float64
		err = d.conn.QueryRow(ctx, `SELECT count(*) / extract(epoch FROM max(published_at) - min(created_at))::float8,
			pg_total_relation_size('outbox')::float8 / count(*) FROM outbox`).Scan(&marked, &size)
		if err != nil {
			return fmt.Errorf("query the rate and the size of the table: %w", err)
		}

		peak, err := child.Peak(proc.Pid())
		r.record("written", l.Achieved, "events/s")
		r.record("marked", marked, "events/s")
		r.record("p50", l.Relay.P50, "ms")
		r.record("p99", l.Relay.P99, "ms")
		r.record("CPU", l.CPU*l.Achieved/1e6, "cores")
		r.record("PostgreSQL CPU", l.ServerCPU*l.Achieved/1e6, "cores")
		r.record("peak RSS", mib(peak), "MiB")
		r.record("WAL", l.WAL, "bytes/event")
		r.record("table", size, "bytes/event")
		return err
	}
}

// writersAlone measures the writers without a relay, the upper bound for this machine.
func (d *database) writersAlone(ctx context.Context) error {
	began := time.Now()
	f := newTimings(began, int(d.duration.Seconds())*writerEvents)
	if err := d.commitAll(ctx, f, 4*writerEvents, rowsPerCommit); err != nil {
		return err
	}
	d.result.record(fmt.Sprintf("the writers alone, %d rows a transaction", rowsPerCommit), float64(len(f.sent))/time.Since(began).Seconds(), "events/s")
	return nil
}

func (d *database) recordSustained(l latency) {
	l.What = fmt.Sprintf("%s, %d rows a commit", relayLabel, rowsPerCommit)
	d.recordLatency(l)
}

func keptUp(l latency) bool {
	return l.Achieved >= 0.97*float64(l.Rate) && l.Relay.P50 <= float64(maxMedian.Milliseconds())
}
