package inbox_test

import (
	"context"
	"database/sql"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/inbox"
	"walrelay/test/harness"
)

func TestShutdownLetsRunningHandlersFinish(t *testing.T) {
	// The first event has a transaction of its own, and the others would share the next.
	for name, test := range map[string]struct {
		batchSize int
		want      string
		offset    int64
	}{"singly": {1, "a:1 a:2", 2}, "batches": {2, "a:1 a:2 a:3", 3}} {
		t.Run(name, func(t *testing.T) {
			env := newEnv(t)
			env.produce(t, record("a", "1"), record("a", "2"), record("a", "3"), record("a", "4"))
			w := env.newWatched(t)
			hang := newGate("2")
			w.Handle = hang.handle
			w.BatchSize = test.batchSize
			w.BatchTimeout = time.Hour
			w.ShutdownTimeout = time.Hour
			stop := w.start(t, env.broker)
			harness.Eventually(t, "the handler ran", hang.entered.Load)

			var stopping sync.WaitGroup
			stopping.Go(stop)
			w.awaitReady(t, "is stopping")
			close(hang.open)
			stopping.Wait()

			if got := env.db.Text(t, orderedEffects); got != test.want {
				t.Errorf("effects %q, want %q", got, test.want)
			}
			if got := env.committedOffset(t); got != test.offset {
				t.Errorf("committed offset %d, want %d", got, test.offset)
			}
		})
	}
}

func TestShutdownCancelsAHandlerAfterTheTimeout(t *testing.T) {
	env := newEnv(t)
	env.produce(t, record("a", "1"), record("a", "2"))
	hang := newGate("2")
	stop := env.start(t, inbox.Consumer[pgx.Tx]{Handle: hang.handle, ShutdownTimeout: 100 * time.Millisecond})
	harness.Eventually(t, "the handler hung", hang.entered.Load)

	stop()
	if got := env.db.Text(t, `SELECT (`+orderedEffects+`) || ', ' || (`+deadLetterCount+`)`); got != "a:1, 0" {
		t.Errorf("effects and dead letters: %s", got)
	}
}

// No handler runs, so the timeout does not apply.
func TestShutdownDoesNotWaitForAClaim(t *testing.T) {
	env := newEnv(t)
	_, err := env.db.Connect(t).Exec(t.Context(), `BEGIN; SELECT inbox_claim('billing', '1', 'orders')`)
	check(t, err)
	env.produce(t, record("a", "1"))
	stop := env.start(t, inbox.Consumer[pgx.Tx]{ShutdownTimeout: time.Hour})
	env.await(t, `SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'`, "1")

	stop()
	env.await(t, `SELECT count(*) FROM effects`, "0")
}

// The pools have one connection, so they cannot open a writable one by chance.
func TestReadOnlyConnectionsAreDiscarded(t *testing.T) {
	for _, driver := range []string{"pgx", "sql"} {
		t.Run(driver, func(t *testing.T) {
			env := &batchEnv{testEnv: newEnv(t)}
			env.log, env.output = captureLog()
			admin := env.db.Connect(t)
			setReadOnly := func(value string) {
				_, err := admin.Exec(t.Context(), `ALTER DATABASE `+pgx.Identifier{env.db.Name}.Sanitize()+` SET default_transaction_read_only = `+value)
				check(t, err)
			}
			setReadOnly("on")
			env.produce(t, record("a", "1"))

			if driver == "pgx" {
				env.conn = env.pool(t, 1)
				env.run(t, batchConsumer{})
			} else {
				db, err := sql.Open("pgx", env.db.URL())
				check(t, err)
				t.Cleanup(func() { db.Close() })
				db.SetMaxOpenConns(1)
				in, err := inbox.NewSQL(db, inbox.Config{Consumer: "billing"})
				check(t, err)
				runBatches(t, env, batchConsumer{}, in, nil, func(ctx context.Context, tx *sql.Tx, query string, args []any) error {
					_, err := tx.ExecContext(ctx, query, args...)
					return err
				})
			}

			env.output.await(t, "read-only")
			setReadOnly("off")
			env.await(t, orderedEffects, "1")
			env.await(t, deadLetterCount, "0")
		})
	}
}

// A handler can pass its context to work that continues after the commit, as to kgo.Client.Produce.
func TestHandlersContextOutlivesItsTransaction(t *testing.T) {
	for name, batchSize := range map[string]int{"singly": 1, "batch of one": 2} {
		t.Run(name, func(t *testing.T) {
			env := newEnv(t)
			env.produce(t, record("a", "1"), record("a", "2"))
			contexts := make(chan context.Context, 2)
			stop := env.start(t, inbox.Consumer[pgx.Tx]{BatchSize: batchSize, ShutdownTimeout: time.Hour,
				Handle: func(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
					contexts <- ctx
					return recordEffect(ctx, tx, e)
				}})
			env.await(t, orderedEffects, "a:1 a:2")

			first := <-contexts
			if first.Err() != nil {
				t.Error("the context has ended while the consumer is running")
			}
			stop()
			if first.Err() == nil {
				t.Error("the context has outlived the consumer")
			}
		})
	}
}
