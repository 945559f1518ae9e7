package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	busyRate    = 200 // events per second
	busyWriters = 4   // so that one slow commit does not delay the next events

	// busyLimit bounds the load of a trial. With arriveWait, it keeps every wait in the range of timings.summary.
	busyLimit = 4 * time.Minute
	// A peer has caught up if it delivers everything that is committed within this time, which is more
	// than the default POLLING_INTERVAL.
	caughtUpWithin = time.Second

	busyWarmUpRows = 50_000
)

// busy measures the latency of each peer during each workload. Every trial has a new database with only
// the peer's own slot.
func (b *bench) busy(ctx context.Context) (err error) {
	all, err := b.selectedPeers(ctx, []string{"walrelay", "keep", polling, "debezium-tuned", "worker"})
	if err != nil {
		return err
	}
	if len(all) == 0 {
		return errors.New("--peers must include walrelay, keep, polling, debezium-tuned or worker")
	}

	for i := range all {
		all[i].drainOnly = false
	}
	defer func() {
		err = errors.Join(err, closePeers(all), execute(context.WithoutCancel(ctx), b.pg.SocketURL("postgres"), "DROP DATABASE IF EXISTS "+busyTemplate))
	}()

	workloads := slices.DeleteFunc(busyWorkloads(), func(w busyWorkload) bool { return !slices.Contains(b.workloads, w.name) })
	if slices.ContainsFunc(workloads, func(w busyWorkload) bool { return w.filled }) {
		if err := b.createBusyTemplate(ctx); err != nil {
			return err
		}
	}

	phases := []peerPhase{{name: "a backlog", warmUp: true, measure: func(d *database, ctx context.Context, p peer, r *peerResult) error {
		return d.drainBacklog(ctx, p, busyWarmUpRows, perTransaction, r)
	}}}

	for _, w := range workloads {
		phase := peerPhase{name: w.name, rounds: b.rounds, measure: w.trial}
		if w.filled {
			phase.shape.template = busyTemplate
		}
		phases = append(phases, phase)
	}

	b.result.BusyRows = b.busyRows
	b.result.Busy, err = b.alternateBusy(ctx, all, phases)
	return err
}

// alternateBusy is alternate for workloads. Autovacuum would run in some trials only, and a trial that
// inherits recycled WAL segments would be faster, so both are disabled.
func (b *bench) alternateBusy(ctx context.Context, all []peer, phases []peerPhase) (_ []peerResult, err error) {
	admin := b.pg.SocketURL("postgres")
	defer func() {
		err = errors.Join(err, execute(context.WithoutCancel(ctx), admin,
			"ALTER SYSTEM RESET autovacuum", "ALTER SYSTEM RESET wal_recycle", "SELECT pg_reload_conf()"))
	}()
	if err := execute(ctx, admin, "ALTER SYSTEM SET autovacuum = off", "ALTER SYSTEM SET wal_recycle = off", "SELECT pg_reload_conf()"); err != nil {
		return nil, err
	}
	return b.alternate(ctx, all, phases)
}

func (w busyWorkload) trial(d *database, ctx context.Context, p peer, r *peerResult) error {
	return (&busyTrial{database: d, workload: w, figures: r}).run(ctx, p)
}

func (r *result) busyNote() string {
	return fmt.Sprintf("%d events/s, while a workload writes to other tables. Each statement changes %d rows.\n"+
		"Wait: from the return of an event's COMMIT to a consumer, for the events from the start of the workload until the peer has caught up.\n"+
		"Writer's wait: from the time at which an event is due to the return of its COMMIT. It is not part of the wait.", busyRate, r.BusyRows)
}

// busyTrial is one peer during one workload.
type busyTrial struct {
	*database
	workload     busyWorkload
	launch       launch
	events       *timings
	workloadTime time.Duration

	// While a restart runs, only its goroutine uses the fields after this one.
	restarting errgroup.Group
	proc       *process
	figures    *peerResult
	line       []string // the figures of this trial, for the log
}

func (t *busyTrial) record(name string, value float64, unit string) {
	t.figures.record(t.workload.name+": "+name, value, unit)
	t.line = append(t.line, strings.TrimSpace(name+" "+number(value)+" "+unit))
}

func (t *busyTrial) run(ctx context.Context, p peer) (err error) {
	if t.workload.prepare != nil {
		if err := t.workload.prepare(t, ctx); err != nil {
			return err
		}
	}
	if _, err := t.conn.Exec(ctx, "CHECKPOINT"); err != nil {
		return fmt.Errorf("checkpoint: %w", err)
	}

	t.proc, t.launch, err = t.startPeer(ctx, p)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, t.stopPeer(t.proc)) }()

	t.events = newTimings(time.Now(), int(busyLimit.Seconds())*busyRate)
	err = t.observe(ctx, t.proc.topic, t.events, t.measure)
	t.logf("%s, %s: %s", t.workload.name, p.name, strings.Join(t.line, ", "))
	if err != nil {
		return fmt.Errorf("%s: %w\n%s", t.workload.name, err, t.proc.tail())
	}
	return nil
}

// measure commits events from before the workload until the peer has caught up, and records their waits.
func (t *busyTrial) measure(ctx context.Context) error {
	var first int // the first event that is due after the workload has begun
	group, loading := errgroup.WithContext(ctx)
	group.Go(func() error {
		err := t.commitWith(loading, busyWriters, t.events, busyRate, 1)
		if err == nil && !t.events.ended.Load() {
			err = fmt.Errorf("the peer has not caught up %v after the load began: reduce --busy-rows or --for", busyLimit)
		}
		return err
	})

	group.Go(func() error {
		defer t.events.ended.Store(true)
		// The warm-up begins when the peer has published the events that were committed during its start.
		if err := t.awaitArrival(loading, 1, arriveWait); err != nil {
			return err
		}
		if err := errors.Join(t.awaitCatchUp(loading), sleepUntil(loading, time.Now().Add(t.warmUp))); err != nil {
			return err
		}
		first = int(time.Since(t.events.began).Seconds()*busyRate) + 1
		return t.runWorkload(loading)
	})
	if err := group.Wait(); err != nil {
		return err
	}

	n := t.events.committed()
	arrivalErr := t.awaitArrival(ctx, n, arriveWait)
	missing := t.events.part(0, n).unseen()
	if arrivalErr == nil {
		t.recordWaits(first, n)
	}

	records, err := t.recordCount(ctx, t.proc.topic)
	if err != nil {
		return errors.Join(arrivalErr, err)
	}
	t.record("missing", float64(missing), "")
	t.record("duplicates", float64(int(records)-(n-missing)), "")
	return errors.Join(arrivalErr, t.recordSpill(ctx))
}

// runWorkload returns when the peer has caught up after the workload.
func (t *busyTrial) runWorkload(ctx context.Context) error {
	began := time.Now()
	err := t.workload.run(t, ctx)
	ended := time.Now()
	if err := errors.Join(err, t.restarting.Wait()); err != nil {
		return err
	}

	t.workloadTime = ended.Sub(began)
	t.record("duration", t.workloadTime.Seconds(), "s")
	if err := errors.Join(t.awaitWalsender(ctx, t.proc, t.launch.slot), t.awaitCatchUp(ctx)); err != nil {
		return err
	}
	t.record("caught up after a further", time.Since(ended).Seconds(), "s")
	return nil
}

// awaitWalsender waits until the slot, if there is one, has been decoded up to the current end of the
// WAL.
func (d *database) awaitWalsender(ctx context.Context, p *process, slot string) error {
	end, err := d.position(ctx)
	if err != nil {
		return err
	}
	return p.await(ctx, "the walsender", busyLimit, func() (done bool, err error) {
		err = d.conn.QueryRow(ctx, `SELECT NOT EXISTS (SELECT FROM pg_replication_slots s LEFT JOIN pg_stat_replication r ON r.pid = s.active_pid
			WHERE s.slot_name = $1 AND greatest(r.sent_lsn, s.confirmed_flush_lsn) < $2::text::pg_lsn)`, slot, end).Scan(&done)
		return done, err
	})
}

func (t *busyTrial) awaitCatchUp(ctx context.Context) error {
	for {
		began := time.Now()
		if err := t.awaitArrival(ctx, t.events.committed(), busyLimit); err != nil {
			return err
		}
		if time.Since(began) < caughtUpWithin {
			return nil
		}
	}
}

// awaitArrival waits until the consumer has the first n events.
func (t *busyTrial) awaitArrival(ctx context.Context, n int, limit time.Duration) error {
	events := t.events.part(0, n)
	if err := t.proc.await(ctx, "events", limit, func() (bool, error) { return events.unseen() == 0, nil }); err != nil {
		return fmt.Errorf("%d of %d events have not arrived: %w", events.unseen(), n, err)
	}
	return nil
}

// recordWaits summarizes the events with numbers in [first, end).
func (t *busyTrial) recordWaits(first, end int) {
	waits := t.events.part(0, end).summary(first)
	t.record("longest wait", waits.Max, "ms")
	t.record("p99", waits.P99, "ms")
	t.record("p50", waits.P50, "ms")

	var writer time.Duration
	for i := first; i < end; i++ {
		writer = max(writer, time.Duration(t.events.sent[i].Load())-due(i, busyRate))
	}

	t.record("writer's longest wait", writer.Seconds()*1000, "ms")
	t.record("events", float64(waits.N), "")
	t.figures.Timelines = append(t.figures.Timelines, timeline{
		Workload: t.workload.name, Seconds: t.workloadTime.Seconds(), Waits: longestWaits(t.events.part(first, max(0, end-first)), due(first, busyRate)),
	})
}

func (t *busyTrial) recordSpill(ctx context.Context) error {
	if t.launch.mode == polling {
		t.record("spilled", 0, "MiB") // without a slot, PostgreSQL decodes nothing
		return nil
	}

	var spilled, streamed int64
	err := t.conn.QueryRow(ctx, "SELECT spill_bytes, stream_bytes FROM pg_stat_replication_slots WHERE slot_name = $1", t.launch.slot).Scan(&spilled, &streamed)
	if err != nil {
		return fmt.Errorf("read the statistics of slot %s: %w", t.launch.slot, err)
	}
	t.record("spilled", mib(spilled), "MiB")
	t.record("streamed in progress", mib(streamed), "MiB")
	return nil
}
