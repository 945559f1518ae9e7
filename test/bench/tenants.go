package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"walrelay/internal/localdev/child"
)

const (
	tenantRate = 300 // events per second, over all tenants

	// During the isolation test, these tenants get no other events.
	lockedTenant  = 0
	backlogTenant = 1
	minTenants    = 3
)

// tenants measures one relay that polls a schema per tenant, in the cases of --tenant-cases.
func (b *bench) tenants(ctx context.Context) error {
	cases := map[string]func(context.Context) error{
		costCase: b.tenantCosts, troubleCase: b.troubledTenants, distantCase: b.distantTenants, restartCase: b.restartedTenants,
	}
	var errs []error
	for _, name := range b.tenantCases {
		errs = append(errs, cases[name](ctx))
	}
	return errors.Join(errs...)
}

// tenantCosts measures each of --tenants. The baseline is one streamed table at the same rate. It runs
// alone, because sharing the machine with the tenants would slow it down.
func (b *bench) tenantCosts(ctx context.Context) error {
	d, err := b.database(ctx, "streamed")
	if err != nil {
		return err
	}
	if err := d.slots(ctx, "s"); err != nil {
		return errors.Join(err, d.close())
	}

	streamed, err := d.measure(ctx, launch{url: d.url(), slot: d.slot("s"), after: "mark"}, tenantRate)
	if err := errors.Join(err, d.close()); err != nil {
		return err
	}

	b.result.record("one streamed table: p50", streamed.Relay.P50, "ms")
	b.result.record("one streamed table: p99", streamed.Relay.P99, "ms")
	var previous *fleet
	for _, n := range slices.Compact(slices.Sorted(slices.Values(b.tenantCounts))) {
		f := &fleet{size: n, streamedP50: streamed.Relay.P50}
		// Two periods of load, one event for the locked tenant and one for the new one.
		if err := b.withFleet(ctx, f, b.latencyEvents(tenantRate)+b.measuredEvents()+2, (*fleet).measureCosts); err != nil {
			return fmt.Errorf("%d tenants: %w", n, err)
		}
		if previous != nil {
			growth := float64(f.loadedPeak-previous.loadedPeak) / 1024 / float64(n-previous.size)
			f.record(fmt.Sprintf("peak RSS under load per tenant beyond %d", previous.size), growth, "KiB")
		}
		previous = f
	}
	return nil
}

// record logs a figure at once, because a run is long, and adds it to the summary.
func (f *fleet) record(name string, value float64, unit string) {
	name = fmt.Sprintf("%d tenants: %s", f.size, name)
	f.logf("%s: %s %s", name, number(value), unit)
	f.result.record(name, value, unit)
}

func (f *fleet) measureCosts(ctx context.Context) error {
	counting, stop := context.WithCancel(ctx)
	var connections int
	var group errgroup.Group
	group.Go(func() (err error) {
		connections, err = f.peakConnections(counting)
		return err
	})

	err := f.runSteps(ctx, (*fleet).measureStartup, (*fleet).measureLoad, (*fleet).measureIdle,
		(*fleet).measureIsolation, (*fleet).measureNewTenant, (*fleet).countSeries)
	stop()
	if err := errors.Join(err, group.Wait()); err != nil {
		return err
	}

	peak, err := child.Peak(f.relay.Pid())
	if err != nil {
		return err
	}
	f.record("peak RSS of the whole run", mib(peak), "MiB")
	f.record("peak connections, including walsenders", float64(connections), "")
	f.result.recordViolations(fmt.Sprintf("%d tenants: missing of %d events", f.size, len(f.events.seen)+f.backlogRows()), f.events.unseen()+f.backlog.unseen())
	return f.relay.stop()
}

func (b *bench) measuredEvents() int { return int(b.duration.Seconds() * tenantRate) }

// measureStartup also publishes an event of every tenant, so that later steps exclude first-time costs.
func (f *fleet) measureStartup(ctx context.Context) error {
	if err := f.relay.await(ctx, "readiness", startupWait, func() (bool, error) { return f.ready(ctx), nil }); err != nil {
		return err
	}

	f.record("start until ready", time.Since(f.relay.started).Seconds(), "s")
	if err := f.relay.await(ctx, "the slot that wakes all tables", startupWait, f.wakesAll); err != nil {
		return err
	}

	f.record("start until the WAL wakes every table", time.Since(f.relay.started).Seconds(), "s")
	events, err := f.commit(ctx, f.size, 0, f.size)
	if err != nil {
		return err
	}
	return f.awaitEvents(ctx, events)
}

func (f *fleet) measureLoad(ctx context.Context) error {
	before, _ := child.CPU(f.relay.Pid())
	began := time.Now()
	events, err := f.commit(ctx, f.latencyEvents(tenantRate), 0, f.size)
	if err != nil {
		return err
	}

	took := time.Since(began).Seconds()
	after, _ := child.CPU(f.relay.Pid())
	if err := f.awaitEvents(ctx, events); err != nil {
		return err
	}

	f.loadedPeak, err = child.Peak(f.relay.Pid())
	if err != nil {
		return err
	}

	l := events.summary(len(events.sent) - f.measuredEvents())
	f.record("achieved rate", float64(len(events.sent))/took, "events/s")
	f.record("p50", l.P50, "ms")
	f.record("p50 ÷ one streamed table", l.P50/f.streamedP50, "")
	f.record("p99", l.P99, "ms")
	f.record("relay CPU under load", 100*(after-before).Seconds()/took, "% of a core")
	f.record("peak RSS under load", mib(f.loadedPeak), "MiB")
	return nil
}

// measureIdle lasts twice --for, which by default includes the relay's checks of once a minute. The
// server logs statements only during this step, because logging would add to the latencies.
func (f *fleet) measureIdle(ctx context.Context) (err error) {
	admin := f.pg.SocketURL("postgres")
	defer func() {
		err = errors.Join(err, execute(context.WithoutCancel(ctx), admin, "ALTER SYSTEM RESET log_statement", "SELECT pg_reload_conf()"))
	}()
	if err := execute(ctx, admin, "ALTER SYSTEM SET log_statement = 'all'", "SELECT pg_reload_conf()"); err != nil {
		return err
	}
	if err := sleepUntil(ctx, time.Now().Add(f.warmUp)); err != nil {
		return err
	}

	before, err := f.statements()
	if err != nil {
		return err
	}

	cpu, _ := child.CPU(f.relay.Pid())
	began := time.Now()
	if err := sleepUntil(ctx, began.Add(2*f.duration)); err != nil {
		return err
	}

	after, err := f.statements()
	if err != nil {
		return err
	}
	if after == before {
		return fmt.Errorf("the server's log %s has no new statement of role %s: they cannot be counted", f.pg.LogPath(), idleRole)
	}

	used, _ := child.CPU(f.relay.Pid())
	took := time.Since(began).Seconds()
	f.record("idle statements per 10 s", 10*float64(after-before)/took, "")
	f.record("idle statements per table per 10 s, including the constant", 10*float64(after-before)/took/float64(f.size), "")
	f.record("relay CPU while idle", 100*(used-cpu).Seconds()/took, "% of a core")
	return nil
}

// measureIsolation loads the other tenants while one table is locked and one has a backlog. It
// counts only the events that were committed before the backlog was published.
func (f *fleet) measureIsolation(ctx context.Context) error {
	if err := f.topic(ctx, f.backlogTopic()); err != nil {
		return err
	}
	defer f.deleteTopics(f.backlogTopic())

	starts, err := f.admin.ListEndOffsets(ctx, f.backlogTopic())
	if err != nil {
		return fmt.Errorf("list end offsets: %w", err)
	}
	if err := f.pauseAndFill(ctx); err != nil {
		return err
	}

	locker, err := pgx.Connect(ctx, f.adminURL())
	if err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	defer locker.Close(context.WithoutCancel(ctx))

	blocked, err := f.lockWithPendingRow(ctx, locker)
	if err != nil {
		return err
	}
	if err := f.commandWith(ctx, tenantTables, "resume", "--pipeline", tenantTable(backlogTenant)); err != nil {
		return err
	}

	resumed := time.Now()
	var drained time.Time
	var events *timings
	group, groupCtx := errgroup.WithContext(ctx)
	group.Go(func() (err error) {
		events, err = f.commit(groupCtx, f.measuredEvents(), backlogTenant+1, f.size)
		return err
	})

	group.Go(func() error {
		limited, cancel := context.WithTimeout(groupCtx, backlogWait)
		defer cancel()
		backlog := *f.relay
		backlog.topic = f.backlogTopic()
		s, err := f.follow(limited, &backlog, int64(f.backlogRows()))
		drained = s.last.at
		return err
	})
	if err := group.Wait(); err != nil {
		return err
	}
	if err := f.awaitEvents(ctx, events); err != nil {
		return err
	}
	if blocked.unseen() == 0 {
		return errors.New("the locked table's event was published, so the relay was not blocked")
	}
	if _, err := locker.Exec(ctx, "ROLLBACK"); err != nil {
		return fmt.Errorf("unlock the table: %w", err)
	}

	n := 0
	for n < len(events.sent) && events.sent[n].Load() < int64(drained.Sub(events.began)) {
		n++
	}
	if n == 0 {
		return errors.New("the backlog was published before the load began: raise --rows")
	}

	l := events.part(0, n).summary(0)
	f.record(fmt.Sprintf("p99 of the others, with a locked table and %d pending rows", f.backlogRows()), l.P99, "ms")
	f.record("maximum of the others", l.Max, "ms")
	f.record("events of the others during the backlog", float64(n), "")
	f.record("time to publish the backlog", drained.Sub(resumed).Seconds(), "s")
	if err := f.awaitEvents(ctx, blocked); err != nil {
		return err
	}
	return f.readBacklog(ctx, starts)
}

// measureNewTenant commits an event as soon as walrelay migrate up has created the table.
func (f *fleet) measureNewTenant(ctx context.Context) error {
	if _, err := f.conn.Exec(ctx, "CREATE SCHEMA "+tenantSchema(f.size)); err != nil {
		return fmt.Errorf("create a schema: %w", err)
	}
	if err := f.commandWith(ctx, tenantTables, "migrate", "up", "--pipeline", tenantTable(f.size)); err != nil {
		return err
	}

	event, err := f.commit(ctx, 1, f.size, f.size+1)
	if err != nil {
		return err
	}
	if err := f.awaitEvents(ctx, event); err != nil {
		return err
	}
	f.record("first event of a new tenant", event.summary(0).Max/1000, "s")
	return nil
}
