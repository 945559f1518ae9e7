package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"walrelay/internal/localdev/child"
)

const (
	defaultBaselineRate = 200 // records per second produced directly to Kafka

	arriveWait = time.Minute // how long to wait for a lagging relay
)

// latency is one measurement, in milliseconds.
type latency struct {
	What     string      `json:"what"`
	Rate     int         `json:"events_per_second"`
	Seconds  float64     `json:"seconds"`
	Relay    percentiles `json:"commit_to_consumer_ms"`
	Baseline percentiles `json:"floor_ms"`
	CPU      float64     `json:"cpu_us_per_event"`   // CPU time of the relay process
	Achieved float64     `json:"reached_per_second"` // the rate that the writers achieved

	ServerCPU  float64 `json:"postgresql_cpu_us_per_event"`
	WAL        float64 `json:"wal_bytes_per_event"`
	MachineCPU float64 `json:"machine_cpu_percent,omitempty"`
}

// relayLabel is the table label of a relay in WAL mode.
const relayLabel = "walrelay"

func (d *database) recordLatency(l latency) {
	d.logf("%s, %d events/s (achieved %.0f): p50 %.2f p99 %.2f ms; baseline p50 %.2f p99 %.2f ms; %.0f µs CPU/event",
		l.What, l.Rate, l.Achieved, l.Relay.P50, l.Relay.P99, l.Baseline.P50, l.Baseline.P99, l.CPU)
	d.result.Latencies = append(d.result.Latencies, l)
}

// measure starts a relay, measures its latency with single-row commits, and stops it.
func (d *database) measure(ctx context.Context, r launch, rate int) (l latency, err error) {
	p, err := d.start(ctx, r)
	if err != nil {
		return l, err
	}
	defer p.Kill()
	defer d.deleteTopics(p.topic)
	if err := d.awaitRelay(ctx, r, p); err != nil {
		return l, err
	}

	l, err = d.measureLatency(ctx, p, rate, 1)
	if err != nil {
		return l, err
	}
	return l, p.stop()
}

// latencyEvents returns the number of events that measureLatency commits, including the warm-up.
func (b *bench) latencyEvents(rate int) int {
	return int((b.warmUp + b.duration).Seconds() * float64(rate))
}

// measureLatency commits rate events per second, rowsPerCommit at a time, and measures their
// latency through the running process p. Records produced directly to Kafka are the baseline.
func (d *database) measureLatency(ctx context.Context, p *process, rate, rowsPerCommit int) (l latency, err error) {
	baselineTopic := p.topic + ".floor"
	if err := d.topic(ctx, baselineTopic); err != nil {
		return l, err
	}
	defer d.deleteTopics(baselineTopic)

	ends, err := d.admin.ListEndOffsets(ctx, p.topic, baselineTopic)
	if err != nil {
		return l, fmt.Errorf("list end offsets: %w", err)
	}
	length := d.warmUp + d.duration
	began := time.Now()
	events := newTimings(began, d.latencyEvents(rate))
	baseline := newTimings(began, int(length.Seconds()*float64(d.baselineRate)))

	ctx, cancel := context.WithTimeout(ctx, length+arriveWait)
	defer cancel()
	arrived, stopConsumer := context.WithCancel(ctx)
	var consuming errgroup.Group
	consuming.Go(func() error {
		defer cancel() // without a consumer there is nothing to wait for
		return consume(arrived, d.broker.Addr(), ends, map[string]*timings{p.topic: events, baselineTopic: baseline})
	})

	writing, wctx := errgroup.WithContext(ctx)
	// Costs count from the end of the warm-up, so that they exclude opening connections and preparing statements.
	var (
		cpu           time.Duration
		serverBefore  postgresCost
		machineBefore machineCPU
		counted       int
	)

	writing.Go(func() (err error) {
		if err := sleepUntil(wctx, began.Add(d.warmUp)); err != nil {
			return err
		}
		serverBefore, err = d.cost(wctx)
		cpu, _ = child.CPU(p.Pid())
		machineBefore = readMachineCPU()
		counted = max(1, len(events.sent)-events.committed())
		return err
	})

	writing.Go(func() error { return d.commitAll(wctx, events, rate, rowsPerCommit) })
	writing.Go(func() error { return d.produceAll(wctx, baseline, baselineTopic) })
	err = writing.Wait()
	l.MachineCPU = readMachineCPU().percentSince(machineBefore)
	l.Achieved = float64(len(events.sent)) / time.Since(began).Seconds()

	for err == nil && events.missing.Load()+baseline.missing.Load() > 0 {
		select {
		case <-ctx.Done():
			recordCount, _ := d.recordCount(context.WithoutCancel(ctx), p.topic) // only for the message
			err = fmt.Errorf("%d events (%d are on topic %s) and %d records of the baseline have not arrived: %w",
				events.missing.Load(), recordCount, p.topic, baseline.missing.Load(), ctx.Err())
		case <-p.Done():
			err = p.checkRunning()
		case <-time.After(10 * time.Millisecond):
		}
	}

	after, cerr := child.CPU(p.Pid())
	serverAfter, serr := d.cost(ctx)
	stopConsumer()
	if err := errors.Join(err, cerr, serr, consuming.Wait()); err != nil {
		return l, fmt.Errorf("%w\n%s", err, p.tail())
	}

	l.Rate = rate
	l.Seconds = d.duration.Seconds()
	l.CPU = float64((after - cpu).Microseconds()) / float64(counted)
	l.ServerCPU, l.WAL = serverAfter.perEvent(serverBefore, counted)
	l.Relay = events.summary(int(d.warmUp.Seconds() * float64(rate)))
	l.Baseline = baseline.summary(int(d.warmUp.Seconds() * float64(d.baselineRate)))
	return l, nil
}

// awaitRelay waits until the slot is active or, in polling mode, the advisory lock is held.
func (d *database) awaitRelay(ctx context.Context, r launch, p *process) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for {
		var active bool
		err := d.conn.QueryRow(ctx, `SELECT CASE WHEN $2 THEN EXISTS (SELECT FROM pg_locks `+
			`WHERE locktype = 'advisory' AND database = (SELECT oid FROM pg_database WHERE datname = current_database()))
			ELSE EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1 AND active) END`, r.slot, r.mode == polling).Scan(&active)
		if err != nil {
			return fmt.Errorf("check whether the relay has started: %w", err)
		}
		if active {
			return nil
		}

		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for the relay to start: %w", ctx.Err())
		case <-p.Done():
			return p.checkRunning()
		case <-time.After(10 * time.Millisecond):
		}
	}
}
