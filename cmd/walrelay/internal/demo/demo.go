// Package demo runs a self-contained demonstration: a temporary PostgreSQL, an embedded broker, a
// small order service, the relay and a consumer that prints the events. The user can write events too.
package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/process"
	"walrelay/config"
	"walrelay/internal/localdev"
	"walrelay/internal/size"
	"walrelay/internal/timing"
	"walrelay/migrations"
	"walrelay/outbox"
	"walrelay/postgres"
	relaying "walrelay/relay"
	"walrelay/runner"
)

// database is the name of the demo's database, and therefore the {service} of its topics.
const database = "shop"

const (
	readyWait  = 30 * time.Second       // for the relay to start streaming
	drainWait  = 10 * time.Second       // for the last events to arrive
	settleWait = 3 * time.Second        // for the slot to catch up: three status intervals
	pollPause  = 20 * time.Millisecond  // between readiness checks
	lagPause   = 200 * time.Millisecond // between slot lag queries
)

// validateAndRun runs the demo until ctx is done or o.duration has elapsed, then removes its servers. The
// demo injects no faults, so a lost or duplicate event is an error.
func validateAndRun(ctx context.Context, o options) error {
	if err := os.Unsetenv("PGHOSTADDR"); err != nil { // it would lead the relay away from the demo's server
		return err
	}

	// Validate the environment before starting any server.
	if _, err := configure("postgres://localhost/"+database, "localhost:9092"); err != nil {
		return err
	}

	err := run(ctx, o)
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		return nil // interrupted during startup
	}

	return err
}

func run(ctx context.Context, o options) (err error) {
	v := newView(o.out, printer.WantsColor(o.out))
	v.title()

	server, err := localdev.NewFromEnv(ctx, func(p localdev.Progress) { v.progress(p.String()) })
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, server.Close()) }()

	v.step(fmt.Sprintf("%s on 127.0.0.1:%d", server.Binaries(), server.Port()))

	broker, err := localdev.StartBroker(localdev.BrokerOptions{})
	if err != nil {
		return err
	}
	defer broker.Close()

	v.step("embedded Kafka broker on " + broker.Addr())

	cfg, err := configure(server.URL(database), broker.Addr())
	if err != nil {
		return err
	}

	if err := createDatabase(ctx, server.URL("postgres")); err != nil {
		return err
	}

	conn, err := pgx.Connect(ctx, cfg.Database.URL)
	if err != nil {
		return fmt.Errorf("connect to the demo's database: %w", err)
	}
	defer postgres.Close(conn.PgConn())

	if err := createTables(ctx, conn, cfg); err != nil {
		return err
	}

	v.step("outbox table " + cfg.Outbox.Table + " and publication " + cfg.Replication.Publication)
	return show(ctx, o, cfg, conn, v)
}

// configure loads the user's settings, so that they can be tried out, with the demo's servers.
func configure(databaseURL, brokers string) (config.Config, error) {
	level := cmp.Or(os.Getenv("LOG_LEVEL"), "warn") // keep log lines out of the event table
	cfg, _, err := config.Load(append(os.Environ(), "DATABASE_URL_FILE=", "DATABASE_URL="+databaseURL, "KAFKA_BROKERS="+brokers, "LOG_LEVEL="+level))
	return cfg, err
}

func createDatabase(ctx context.Context, adminURL string) error {
	admin, err := pgx.Connect(ctx, adminURL)
	if err != nil {
		return fmt.Errorf("connect to the demo's PostgreSQL: %w", err)
	}
	defer postgres.Close(admin.PgConn())

	if _, err := admin.Exec(ctx, "create database "+database); err != nil {
		return fmt.Errorf("create the demo's database: %w", err)
	}
	return nil
}

func createTables(ctx context.Context, conn *pgx.Conn, cfg config.Config) error {
	table, err := outbox.ParseTable(cfg.Outbox.Table)
	if err != nil {
		return err
	}

	if _, err := conn.Exec(ctx, "create schema if not exists "+pgx.Identifier{table.Schema}.Sanitize()); err != nil {
		return fmt.Errorf("create the schema of the outbox: %w", err)
	}

	o := migrations.Options{Table: table, Columns: cfg.Outbox.Columns, Publication: cfg.Replication.Publication,
		Notify: cfg.Relay.Mode == relaying.Polling}
	_, err = migrations.Up(ctx, conn, o)
	return err
}

// show runs the relay, the consumer and the service, and prints the summary.
func show(ctx context.Context, o options, cfg config.Config, conn *pgx.Conn, v *view) error {
	events := newLedger(v.event)
	shop, err := newShop(cfg, conn, o.rate, events)
	if err != nil {
		return err
	}

	topics, err := shop.topics(cfg.Router)
	if err != nil {
		return err
	}

	watcher, err := newConsumer(ctx, cfg.Kafka.Brokers, topics, events, v)
	if err != nil {
		return err
	}
	defer watcher.client.Close()

	relay, err := newProcess(cfg, runner.Options{Log: cli.NewLogger(cfg.Log, o.log), Version: o.version})
	if err != nil {
		return err
	}

	// A failure stops everything. Canceling ctx stops only the service, so its last events arrive.
	group, failed := errgroup.WithContext(context.WithoutCancel(ctx))
	running, stop := context.WithCancel(failed)
	defer stop()

	group.Go(func() error { return relay.Run(running) })
	group.Go(func() error { return watcher.run(running) })
	if cfg.Relay.UsesDeadLetters() {
		group.Go(func() error { return watchDeadLetters(running, cfg, v) })
	}

	group.Go(func() error {
		defer stop()

		slot := cfg.Replication.Slot
		if cfg.Relay.Mode == relaying.Polling {
			slot = ""
		}

		if err := awaitReady(ctx, running, relay, conn, slot); err != nil {
			return err
		}

		v.ready(relay.Address(), cfg.Database.URL, cfg.Kafka.Brokers)
		writing, cancel := until(ctx, running, 0)
		defer cancel()

		var err error
		if o.rate == 0 {
			v.invite(cfg.Outbox.Table, o.duration)
			err = runConsole(writing, o.duration, cfg.Database.URL, o.in, v)
		} else {
			v.tableHeader(o.rate, o.duration, len(topics))
			err = shop.run(writing, o.duration)
		}
		if err != nil {
			return err
		}

		events.await(running, drainWait)
		lag := "none: RELAY_MODE=polling has no slot"
		if slot != "" {
			bytes, err := slotLag(running, conn, slot)
			if err != nil {
				return err
			}
			lag = size.Tenths(float64(bytes))
		}

		v.summary(events.totals(), lag)
		return nil
	})

	if err := group.Wait(); err != nil {
		return err
	}
	if t := events.totals(); t.lost+t.duplicates+t.uncommitted > 0 {
		return fmt.Errorf("delivery check failed: %d events lost, %d duplicates, %d published despite a rollback", t.lost, t.duplicates, t.uncommitted)
	}

	return nil
}

// until returns a context that is done when either parent is, or after d if d is positive.
func until(ctx, other context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(other, cancel)
	end := func() { stop(); cancel() }
	if d <= 0 {
		return ctx, end
	}

	ctx, cancelTimer := context.WithTimeout(ctx, d)
	return ctx, func() { cancelTimer(); end() }
}

// awaitReady waits until the relay is ready and, if slot is not empty, streaming.
func awaitReady(ctx, running context.Context, relay *process.Process, conn *pgx.Conn, slot string) error {
	ctx, cancel := until(ctx, running, readyWait)
	defer cancel()

	for {
		err := checkReady(ctx, relay, conn, slot)
		if err == nil {
			return nil
		}

		if timing.Sleep(ctx, pollPause) != nil {
			if running.Err() != nil || !errors.Is(ctx.Err(), context.DeadlineExceeded) {
				return nil // interrupted, or another goroutine reports the failure
			}
			return fmt.Errorf("the relay is not ready after %s: %w", readyWait, err)
		}
	}
}

// checkReady returns nil if the relay is ready, and streams from the slot if one is named.
func checkReady(ctx context.Context, relay *process.Process, conn *pgx.Conn, slot string) error {
	if err := relay.Ready(); err != nil {
		return err
	}

	if slot == "" {
		return nil
	}

	// Ask for the state of the walsender, because a slot is also active while it is being created.
	var active bool
	err := conn.QueryRow(ctx, `select exists (select from pg_replication_slots join pg_stat_replication on pid = active_pid
		where slot_name = $1 and state = 'streaming')`, slot).Scan(&active)
	if err != nil {
		return err
	}
	if !active {
		return errors.New("it does not stream from the slot yet")
	}
	return nil
}

// slotLag returns the slot's unconfirmed WAL in bytes, after giving the relay time to catch up.
func slotLag(ctx context.Context, conn *pgx.Conn, slot string) (int64, error) {
	var goal string
	if err := conn.QueryRow(ctx, `select pg_current_wal_lsn()::text`).Scan(&goal); err != nil {
		return 0, fmt.Errorf("read the WAL position: %w", err)
	}

	for end := time.Now().Add(settleWait); ; {
		var missing, lag int64
		err := conn.QueryRow(ctx, `select greatest(0, $2::pg_lsn - confirmed_flush_lsn)::bigint, (pg_current_wal_lsn() - confirmed_flush_lsn)::bigint
			from pg_replication_slots where slot_name = $1`, slot, goal).Scan(&missing, &lag)
		if err != nil {
			return 0, fmt.Errorf("read the lag of slot %s: %w", slot, err)
		}
		if missing == 0 || time.Now().After(end) || timing.Sleep(ctx, lagPause) != nil {
			return lag, nil
		}
	}
}
