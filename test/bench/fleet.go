package main

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kadm"
	"golang.org/x/sync/errgroup"

	"walrelay/migrations"
	"walrelay/outbox"
	"walrelay/postgres/slot"
)

const (
	tenantTables  = "OUTBOX_TABLES=tenant_*.outbox"
	tenantWriters = 4
	startupWait   = 2 * time.Minute
	backlogWait   = 5 * time.Minute
)

// fleet is a database with a schema per tenant, their writers, and the relay that publishes them all to one topic.
type fleet struct {
	*database
	size        int
	streamedP50 float64 // ms

	configure  func(*fleet) error // if set, called before the relay starts
	env        []string           // further settings of the relay
	relay      *process
	addr       string   // the relay's HTTP_ADDR
	events     *timings // of all steps
	reserved   int      // the number of the next event
	backlog    *timings
	loadedPeak int64 // bytes
}

func tenantSchema(i int) string { return fmt.Sprintf("tenant_%d", i) }
func tenantTable(i int) string  { return tenantSchema(i) + ".outbox" }

// withFleet creates the database and the tenants of f, starts the relay and runs the steps. events is the
// number of events that they commit, besides those of measureStartup.
func (b *bench) withFleet(ctx context.Context, f *fleet, events int, steps ...func(*fleet, context.Context) error) (err error) {
	f.database, err = b.database(ctx, fmt.Sprintf("tenants%d", f.size))
	if err != nil {
		return err
	}
	defer func() {
		err = errors.Join(err, f.close(), execute(ctx, b.pg.SocketURL("postgres"), "DROP ROLE IF EXISTS "+idleRole))
	}()
	if err := f.createTenants(ctx); err != nil {
		return err
	}
	if f.configure != nil {
		if err := f.configure(f); err != nil {
			return err
		}
	}
	if err := f.startRelay(ctx); err != nil {
		return err
	}
	defer f.deleteTopics(f.relay.topic)
	defer f.relay.Kill()

	f.events = newTimings(time.Now(), f.size+events)
	if err := b.observe(ctx, f.relay.topic, f.events, func(ctx context.Context) error { return f.runSteps(ctx, steps...) }); err != nil {
		return fmt.Errorf("%w\n%s", err, f.relay.tail())
	}
	return nil
}

func (f *fleet) runSteps(ctx context.Context, steps ...func(*fleet, context.Context) error) error {
	for _, step := range steps {
		if err := step(f, ctx); err != nil {
			return err
		}
	}
	return nil
}

// createTenants runs the SQL of walrelay migrate print, in one transaction for each tenant. That is
// faster than walrelay migrate up, which inspects the catalogs before each migration.
func (f *fleet) createTenants(ctx context.Context) error {
	began := time.Now()
	options, err := defaultOptions()
	if err != nil {
		return err
	}

	scripts := make([][]string, min(runtime.NumCPU(), tenantWriters))
	for i := range f.size {
		options.Table = outbox.Table{Schema: tenantSchema(i), Name: "outbox"}
		options.Publication = slot.NameFor(options.Table)
		sql, err := migrations.Print(options)
		if err != nil {
			return err
		}
		scripts[i%len(scripts)] = append(scripts[i%len(scripts)], "SET LOCAL synchronous_commit = off; CREATE SCHEMA "+tenantSchema(i)+";\n"+sql)
	}

	var group errgroup.Group
	for _, script := range scripts {
		group.Go(func() error { return execute(ctx, f.adminURL(), script...) })
	}
	if err := group.Wait(); err != nil {
		return err
	}

	// Do now what autovacuum would do to the catalogs during a measurement.
	err = execute(ctx, f.adminURL(), "VACUUM (ANALYZE) pg_class, pg_attribute, pg_attrdef, pg_constraint, pg_depend, pg_description, pg_index, "+
		"pg_namespace, pg_publication, pg_publication_rel, pg_type")
	f.logf("created %d tenants in %.1f s", f.size, time.Since(began).Seconds())
	return err
}

// reserve returns the next n events and the number of the first.
func (f *fleet) reserve(n int) (events *timings, first int) {
	f.reserved += n
	return f.events.part(f.reserved-n, n), f.reserved - n
}

// insertEvent does not prepare its statement, because the tables would overflow the statement cache.
func insertEvent(ctx context.Context, conn *pgx.Conn, tenant, number int) error {
	sql := "INSERT INTO " + tenantTable(tenant) + " (aggregate_type, aggregate_id, event_type, payload) VALUES ('order', $1, 'OrderCreated', $2)"
	if _, err := conn.Exec(ctx, sql, pgx.QueryExecModeExec, fmt.Sprint(number%1000), string(body(number))); err != nil {
		return fmt.Errorf("insert event %d: %w", number, err)
	}
	return nil
}

// commit commits n events at tenantRate, to the tenants in [from, to) in turn.
func (f *fleet) commit(ctx context.Context, n, from, to int) (*timings, error) {
	events, first := f.reserve(n)
	began := time.Now()
	group, ctx := errgroup.WithContext(ctx)
	for writer := range min(n, tenantWriters) {
		group.Go(func() error {
			conn, err := pgx.Connect(ctx, f.adminURL())
			if err != nil {
				return fmt.Errorf("connect a writer: %w", err)
			}
			defer conn.Close(context.WithoutCancel(ctx))

			for i := writer; i < n; i += tenantWriters {
				if err := sleepUntil(ctx, began.Add(time.Duration(i)*time.Second/tenantRate)); err != nil {
					return err
				}
				if err := insertEvent(ctx, conn, from+i%(to-from), first+i); err != nil {
					return err
				}
				events.markSent(i)
			}
			return nil
		})
	}
	return events, group.Wait()
}

// lockWithPendingRow commits an event and leaves its table locked by locker. The lock is requested
// before the commit, so the relay cannot read the row in between.
func (f *fleet) lockWithPendingRow(ctx context.Context, locker *pgx.Conn) (*timings, error) {
	event, number := f.reserve(1)
	var locking errgroup.Group
	err := pgx.BeginFunc(ctx, f.conn, func(tx pgx.Tx) error {
		if err := insertEvent(ctx, tx.Conn(), lockedTenant, number); err != nil {
			return err
		}
		pid := locker.PgConn().PID()
		locking.Go(func() error {
			_, err := locker.Exec(ctx, "BEGIN; LOCK TABLE "+tenantTable(lockedTenant))
			return err
		})
		return f.awaitSQL(ctx, "the lock request", "SELECT EXISTS (SELECT FROM pg_locks WHERE pid = $1 AND NOT granted)", pid)
	})
	return event, errors.Join(err, locking.Wait())
}

func (f *fleet) backlogRows() int { return 2 * f.rows }

// backlogTopic keeps the backlog from delaying the consumer that measures the other tenants.
func (f *fleet) backlogTopic() string { return f.relay.topic + ".backlog" }

// pauseAndFill pauses a tenant, so that all rows of its backlog are pending at once. It returns when
// the walsender has read the inserts.
func (f *fleet) pauseAndFill(ctx context.Context) error {
	began := time.Now()
	table := tenantTable(backlogTenant)
	if err := f.commandWith(ctx, tenantTables, "pause", "--pipeline", table); err != nil {
		return err
	}

	fill := fmt.Sprintf(`DO $$ BEGIN FOR i IN 0..%[1]d BY %[2]d LOOP
  INSERT INTO %[3]s (aggregate_type, aggregate_id, event_type, topic, payload)
  SELECT 'order', n %% 1000, 'OrderCreated', '%[4]s', '%[5]s'::jsonb || jsonb_build_object('number', n) FROM generate_series(i, least(i + %[2]d - 1, %[1]d)) n;
  COMMIT;
END LOOP; END $$`, f.backlogRows()-1, perTransaction, table, f.backlogTopic(), body(0))
	if err := execute(ctx, f.adminURL(), "SET synchronous_commit = off", fill, "VACUUM (ANALYZE) "+table); err != nil {
		return err
	}

	end, err := f.position(ctx)
	if err != nil {
		return err
	}
	if err := f.awaitSQL(ctx, "the walsender", "SELECT NOT EXISTS (SELECT FROM pg_stat_replication WHERE sent_lsn < $1::text::pg_lsn)", end); err != nil {
		return err
	}
	f.logf("%d pending rows in %s, in %.1f s", f.backlogRows(), table, time.Since(began).Seconds())
	return f.verifyCount(ctx, f.backlogTopic(), 0)
}

// readBacklog consumes the backlog until every row has arrived. End offsets alone would count duplicates.
func (f *fleet) readBacklog(ctx context.Context, from kadm.ListedOffsets) error {
	f.backlog = newTimings(time.Now(), f.backlogRows())
	ctx, stop := context.WithCancel(ctx)
	var consuming errgroup.Group
	consuming.Go(func() error {
		defer stop()
		return consume(ctx, f.broker.Addr(), from, map[string]*timings{f.backlogTopic(): f.backlog})
	})

	err := f.awaitEvents(ctx, f.backlog)
	stop()
	return errors.Join(err, consuming.Wait())
}

func (f *fleet) awaitEvents(ctx context.Context, events *timings) error {
	if err := f.relay.await(ctx, "events", arriveWait, func() (bool, error) { return events.unseen() == 0, nil }); err != nil {
		return fmt.Errorf("%d of %d events have not arrived: %w", events.unseen(), len(events.seen), err)
	}
	return nil
}

func (f *fleet) awaitSQL(ctx context.Context, what, sql string, args ...any) error {
	return f.relay.await(ctx, what, arriveWait, func() (done bool, err error) {
		err = f.conn.QueryRow(ctx, sql, args...).Scan(&done)
		return done, err
	})
}
