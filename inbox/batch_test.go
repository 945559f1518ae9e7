package inbox_test

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
)

// transactions lists the effects in order, with a bar between those of different transactions.
const transactions = `SELECT string_agg(events, ' | ' ORDER BY first)
	FROM (SELECT string_agg(event, ' ' ORDER BY nr) AS events, min(nr) AS first FROM effects GROUP BY xmin::text) t`

const deadLetterIDs = `SELECT string_agg(event_id, ' ' ORDER BY id) FROM inbox_dead_letter`

// execFunc runs a statement in a handler's transaction.
type execFunc func(query string, args ...any) error

// batchEnv runs consumers with one driver and one form of handler.
type batchEnv struct {
	*testEnv
	useSQL, handleBatch bool
	log                 *slog.Logger
	output              *logOutput
}

// batchConsumer has one try for each event, so a failure that counts leaves a dead letter.
type batchConsumer struct {
	size    int                                                           // the default is 100
	timeout time.Duration                                                 // the default is an hour
	before  func(ctx context.Context, exec execFunc, e inbox.Event) error // runs before the effect is recorded
}

func eachForm(t *testing.T, test func(*testing.T, *batchEnv)) {
	t.Parallel()
	for _, driver := range []string{"pgx", "sql"} {
		for _, form := range []string{"Handle", "HandleBatch"} {
			t.Run(driver+"/"+form, func(t *testing.T) {
				env := &batchEnv{testEnv: newEnv(t), useSQL: driver == "sql", handleBatch: form == "HandleBatch"}
				env.log, env.output = captureLog()
				t.Cleanup(func() { t.Log(env.output) })
				test(t, env)
			})
		}
	}
}

func (env *batchEnv) run(t *testing.T, c batchConsumer, opts ...kgo.Opt) (stop func()) {
	cfg := inbox.Config{Consumer: "billing"}
	if !env.useSQL {
		in, err := inbox.New(env.conn, cfg)
		check(t, err)
		return runBatches(t, env, c, in, opts, func(ctx context.Context, tx pgx.Tx, query string, args []any) error {
			_, err := tx.Exec(ctx, query, args...)
			return err
		})
	}

	db, err := sql.Open("pgx", env.db.URL())
	check(t, err)
	t.Cleanup(func() { db.Close() })
	in, err := inbox.NewSQL(db, cfg)
	check(t, err)
	return runBatches(t, env, c, in, opts, func(ctx context.Context, tx *sql.Tx, query string, args []any) error {
		_, err := tx.ExecContext(ctx, query, args...)
		return err
	})
}

func runBatches[Tx any](t *testing.T, env *batchEnv, c batchConsumer, in *inbox.Inbox[Tx], opts []kgo.Opt,
	execIn func(context.Context, Tx, string, []any) error) (stop func()) {
	handle := func(ctx context.Context, tx Tx, e inbox.Event) error {
		exec := func(query string, args ...any) error { return execIn(ctx, tx, query, args) }
		if c.before != nil {
			if err := c.before(ctx, exec, e); err != nil {
				return err
			}
		}
		return exec(`INSERT INTO effects (event) VALUES ($1)`, e.ID)
	}

	consumer := inbox.Consumer[Tx]{Inbox: in, BatchSize: c.size, BatchTimeout: cmp.Or(c.timeout, time.Hour), Tries: 1, Log: env.log}
	if !env.handleBatch {
		consumer.Handle = handle
		consumer.BatchSize = cmp.Or(c.size, 100)
		return startConsumer(t, consumer, append(opts, env.broker)...)
	}

	consumer.HandleBatch = func(ctx context.Context, tx Tx, events []inbox.Event) error {
		if len(events) == 0 {
			t.Error("HandleBatch got no events")
		}
		for _, e := range events {
			if err := handle(ctx, tx, e); err != nil {
				return err
			}
		}
		return nil
	}
	return startConsumer(t, consumer, append(opts, env.broker)...)
}

// orders returns a record for each id, whose first letter is its key. A partition's first batch has one event.
func orders(ids string) (records []*kgo.Record) {
	for id := range strings.FieldsSeq(ids) {
		records = append(records, record(id[:1], id))
	}
	return records
}

// once returns a hook that calls do the first time that it gets the event id.
func once(id string, do func(context.Context, execFunc) error) func(context.Context, execFunc, inbox.Event) error {
	var done atomic.Bool
	return func(ctx context.Context, exec execFunc, e inbox.Event) error {
		if e.ID != id || done.Swap(true) {
			return nil
		}
		return do(ctx, exec)
	}
}

func (env *testEnv) committedOffset(t *testing.T) int64 {
	offsets, err := kadm.NewClient(env.producer(t)).FetchOffsets(t.Context(), "billing")
	check(t, err)
	offset, _ := offsets.Lookup("orders", 0)
	return offset.At
}

func TestBatchSkipsDuplicates(t *testing.T) {
	eachForm(t, func(t *testing.T, env *batchEnv) {
		env.produce(t, orders("a1  a2 a1 b1 a2  a1 a2 b1 b1  "+id+" a3 "+id+" b2  a4 a5")...)
		stop := env.run(t, batchConsumer{size: 4})
		want := "a1 | a2 b1 | " + id + " a3 b2 | a4 a5"
		env.await(t, transactions, want)

		// An event does not wait for others to fill its batch.
		env.produce(t, orders("a6")...)
		env.await(t, transactions, want+" | a6")
		stop()
		if got := env.committedOffset(t); got < 15 {
			t.Errorf("committed offset %d, want that of the last batch", got)
		}
	})
}

// Ids, keys and sources reach the claim as they do for a single event.
func TestBatchKeepsIdentities(t *testing.T) {
	eachForm(t, func(t *testing.T, env *batchEnv) {
		from := func(source string) *kgo.Record {
			return withHeaders("orders", "s", "event_id", "7", "outbox_source", source)
		}
		keyless := record("", "NULL")
		keyless.Key = nil
		env.db.Exec(t, `SELECT inbox_set_aside('billing', 'bad1', 'orders', '\x00ff', null, null, 'bug'),
			inbox_set_aside('billing', 'bad2', 'orders', '', null, null, 'bug')`)

		env.produce(t, record("a", "a1"),
			record(`"`, `{"x\",y}`), keyless, from("shop"), from("crm"), from("shop"),
			record("b", "b1"), record("\x00\xff", "blocked"), record("c", "\xfe"), record("d", "\xff"), record("b", "b2"))
		env.run(t, batchConsumer{size: 5, before: func(_ context.Context, _ execFunc, e inbox.Event) error {
			if strings.HasPrefix(e.ID, "bad") {
				return errBug
			}
			return nil
		}})
		env.await(t, transactions, `a1 | {"x\",y} NULL 7 7 | b1 | b2`)
		env.await(t, deadLetterIDs, "bad1 bad2 blocked orders/0/8 orders/0/9")
	})
}

func TestFailedBatchCountsAsNoTry(t *testing.T) {
	for name, test := range map[string]struct {
		fail    func(context.Context, execFunc) error
		wantLog string
	}{
		"error": {func(context.Context, execFunc) error { return inbox.Permanent(errBug) }, "bug"},
		"panic": {func(context.Context, execFunc) error { panic("bug") }, "stack="},
		"lost connection": {func(_ context.Context, exec execFunc) error {
			return exec(`SELECT pg_terminate_backend(pg_backend_pid())`)
		}, "57P01"},
		"failed commit": {func(_ context.Context, exec execFunc) error {
			return exec(`CREATE TEMP TABLE twice (n int UNIQUE DEFERRABLE INITIALLY DEFERRED); INSERT INTO twice VALUES (1), (1)`)
		}, "23505"},
	} {
		t.Run(name, func(t *testing.T) {
			eachForm(t, func(t *testing.T, env *batchEnv) {
				env.produce(t, orders("a1 a2 b1 a2 a3 b2")...)
				env.run(t, batchConsumer{before: once("a3", test.fail)})
				env.await(t, transactions, "a1 | a2 | b1 | a3 | b2")
				env.await(t, deadLetterCount, "0")
				env.output.await(t, `batch failed; its events will be handled one at a time" topic=orders partition=0 offset=1 events=5`)
				env.output.await(t, test.wantLog)
			})
		})
	}
}

// A handler that ends its transaction must not commit the claims of the later events, or discard the effects of the earlier ones.
func TestHandlerCannotEndABatch(t *testing.T) {
	for name, test := range map[string]struct {
		end     func(context.Context, execFunc) error
		wantLog string
	}{
		"commit":   {func(_ context.Context, exec execFunc) error { return cmp.Or(exec(`COMMIT`), errBug) }, "must not commit"},
		"rollback": {func(_ context.Context, exec execFunc) error { return exec(`ROLLBACK; BEGIN`) }, "has ended or aborted"},
	} {
		t.Run(name, func(t *testing.T) {
			eachForm(t, func(t *testing.T, env *batchEnv) {
				env.produce(t, orders("a1 a2 a3 a4 a5")...)
				env.run(t, batchConsumer{before: once("a3", test.end)})
				env.await(t, `SELECT count(*) FROM inbox WHERE event_id = 'a5'`, "1")
				env.produce(t, orders("a6")...)
				env.await(t, `SELECT count(*) FROM effects WHERE event = 'a6'`, "1")

				if got := env.db.Text(t, orderedEffects); got != "a1 a2 a3 a4 a5 a6" {
					t.Fatalf("the effects are %s", got)
				}
				env.output.await(t, test.wantLog)
			})
		})
	}
}

func TestBadEventOfABatchBlocksOnlyItsKey(t *testing.T) {
	eachForm(t, func(t *testing.T, env *batchEnv) {
		env.produce(t, orders("a1 b1 a2 b2 a3 b3")...)
		stop := env.run(t, batchConsumer{before: func(_ context.Context, _ execFunc, e inbox.Event) error {
			if string(e.Payload) != "{}" {
				t.Errorf("event %s has the payload %q", e.ID, e.Payload)
			}
			clear(e.Payload)
			if e.ID == "a2" {
				return errBug
			}
			return nil
		}})
		env.await(t, orderedEffects, "a1 b1 b2 b3")
		env.await(t, deadLetterIDs, "a2 a3")
		stop()

		env.run(t, batchConsumer{})
		env.await(t, orderedEffects, "a1 b1 b2 b3 a2 a3")
	})
}

func TestOnlyABlockedKeyLeavesTheBatch(t *testing.T) {
	eachForm(t, func(t *testing.T, env *batchEnv) {
		env.db.Exec(t, `SELECT inbox_set_aside('billing', k || '0', 'orders', k, null, null, 'bug') FROM unnest('{x,y}'::text[]) k`)
		env.produce(t, orders("a1  a2 x1 b1 y1 x2 a3 b2  x3 a4 y2 b3")...)
		stop := env.run(t, batchConsumer{size: 4, before: func(_ context.Context, _ execFunc, e inbox.Event) error {
			if e.ID[1] == '0' {
				return errBug
			}
			return nil
		}})
		env.await(t, transactions, "a1 | a2 b1 a3 b2 | a4 b3")
		env.await(t, deadLetterIDs, "x0 y0 x1 y1 x2 x3 y2")
		stop()

		env.run(t, batchConsumer{})
		env.await(t, `SELECT string_agg(event, ' ' ORDER BY left(event, 1), nr) FROM effects WHERE event > 'x'`, "x0 x1 x2 x3 y0 y1 y2")
	})
}

// Each failed claim reveals one blocked key, and rolls back the claims before it.
func TestManyBlockedKeysWasteFewClaims(t *testing.T) {
	const events = 500
	env := &batchEnv{testEnv: newEnv(t), log: slog.New(slog.DiscardHandler)}
	env.db.Exec(t, fmt.Sprintf(`SELECT inbox_set_aside('billing', 'bad' || n, 'orders', n::text, null, null, 'bug') FROM generate_series(10, %d, 10) n;
		CREATE SEQUENCE claims; ALTER TABLE inbox ADD nr bigint DEFAULT nextval('public.claims')`, events))

	var records []*kgo.Record
	for n := 1; n <= events; n++ {
		records = append(records, record(fmt.Sprint(n), fmt.Sprint(n)))
	}
	env.produce(t, records...)
	env.run(t, batchConsumer{size: events, before: func(_ context.Context, _ execFunc, e inbox.Event) error {
		if strings.HasPrefix(e.ID, "bad") {
			return errBug
		}
		return nil
	}})
	env.await(t, deadLetterCount, fmt.Sprint(2*events/10))
	env.await(t, claimCount, fmt.Sprint(events-events/10))
	claims := env.db.Text(t, `SELECT last_value FROM claims`)
	if env.db.Text(t, fmt.Sprintf(`SELECT (%s < %d)::text`, claims, 6*events)) != "true" {
		t.Errorf("%d events took %s claims", events, claims)
	}
}

// The batch has committed a3, but x1 is neither handled nor stored.
func TestOffsetStopsAtAnEventThatWasLeftOut(t *testing.T) {
	eachForm(t, func(t *testing.T, env *batchEnv) {
		env.db.Exec(t, `SELECT inbox_set_aside('billing', 'x0', 'orders', 'x', null, null, 'bug');
			CREATE FUNCTION hang() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN new; END';
			CREATE TRIGGER hang BEFORE INSERT ON inbox_dead_letter FOR EACH ROW EXECUTE FUNCTION hang()`)
		_, err := env.db.Connect(t).Exec(t.Context(), `SELECT pg_advisory_lock(1)`)
		check(t, err)

		env.produce(t, orders("a1 a2 x1 a3")...)
		stop := env.run(t, batchConsumer{before: func(_ context.Context, _ execFunc, e inbox.Event) error {
			if e.ID == "x0" {
				return errBug
			}
			return nil
		}})
		env.await(t, transactions, "a1 | a2 a3")
		env.await(t, lockWaiters+` AND wait_event = 'advisory'`, "1")
		stop()
		if got := env.committedOffset(t); got != 2 {
			t.Errorf("committed offset %d, want 2", got)
		}
	})
}

func TestBatchIsLimitedInBytes(t *testing.T) {
	eachForm(t, func(t *testing.T, env *batchEnv) {
		records := orders("a1 a2 a3 a4 a5 a6 a7")
		for _, r := range records {
			r.Value = make([]byte, 900_000) // compressed, they all fit in one fetch
		}
		env.produce(t, records...)
		env.run(t, batchConsumer{})
		env.await(t, transactions, "a1 | a2 a3 a4 a5 | a6 a7")
	})
}

// The handler hangs in a statement whenever it has a deadline, which only a batch of several events has.
func TestBatchIsLimitedInTime(t *testing.T) {
	eachForm(t, func(t *testing.T, env *batchEnv) {
		var hung atomic.Bool
		env.run(t, batchConsumer{timeout: 200 * time.Millisecond, before: func(ctx context.Context, exec execFunc, _ inbox.Event) error {
			if _, limited := ctx.Deadline(); limited && !hung.Swap(true) {
				return exec(`SELECT pg_sleep(3600)`)
			}
			return nil
		}}, kgo.AllowAutoTopicCreation())

		// A busy machine can be too slow for batches at first.
		var want []string
		for !hung.Load() {
			ids := fmt.Sprintf("a%d b%[1]d c%[1]d", len(want))
			env.produce(t, orders(ids)...)
			want = append(want, ids)
			env.await(t, orderedEffects, strings.Join(want, " "))
		}
		env.output.await(t, "batch failed")
		env.await(t, deadLetterCount, "0")
	})
}

// Each partition's batch locks one row, and then wants the other's.
func TestBatchesThatUpdateTheSameRows(t *testing.T) {
	eachForm(t, func(t *testing.T, env *batchEnv) {
		env.db.Exec(t, `CREATE TABLE totals AS SELECT unnest(ARRAY['x', 'y']) AS key, 0 AS n`)
		env.produce(t, record("x", "o1"), record("x", "o2"), record("y", "o3"), payment("y", "p1"), payment("y", "p2"), payment("x", "p3"))

		probed := newBarrier()
		locked := newBarrier()
		env.run(t, batchConsumer{before: func(ctx context.Context, exec execFunc, e inbox.Event) error {
			if meeting := map[byte]*barrier{'2': probed, '3': locked}[e.ID[1]]; meeting != nil {
				if err := meeting.wait(ctx); err != nil {
					return err
				}
			}
			return exec(`UPDATE totals SET n = n + 1 WHERE key = $1`, string(e.Key))
		}})
		for _, meeting := range []*barrier{probed, locked} {
			meeting.await(t, 2)
			close(meeting.open)
		}

		env.await(t, `SELECT string_agg(event, ' ' ORDER BY left(event, 1), nr) FROM effects`, "o1 o2 o3 p1 p2 p3")
		env.await(t, `SELECT string_agg(key || n, ' ' ORDER BY key) FROM totals`, "x3 y3")
		env.await(t, deadLetterCount, "0")
		env.output.await(t, "deadlock detected")
	})
}

// PostgreSQL may abort the single event instead of the batch. An error that recurs forever must still count.
func TestDeadlockOfASingleEventCountsAsNoTry(t *testing.T) {
	eachForm(t, func(t *testing.T, env *batchEnv) {
		var deadlocks atomic.Int32
		env.produce(t, orders("a1 b1")...)
		env.run(t, batchConsumer{before: func(_ context.Context, exec execFunc, e inbox.Event) error {
			if e.ID == "a1" && deadlocks.Add(1) > 3 {
				return nil
			}
			return exec(`DO $$ BEGIN RAISE deadlock_detected; END $$`)
		}})
		env.await(t, orderedEffects, "a1")
		env.await(t, deadLetterIDs, "b1")
	})
}

// The new owner waits for the claims of the old one, whose batch then commits or fails.
func TestRebalanceInMidBatch(t *testing.T) {
	for name, result := range map[string]error{"commit": nil, "rollback": errBug} {
		t.Run(name, func(t *testing.T) {
			eachForm(t, func(t *testing.T, env *batchEnv) {
				env.produce(t, orders("a1 a2 a3 a4")...)
				hang := newBarrier()

				// The range balancer assigns the only partition to the lowest instance id.
				balancer := kgo.Balancers(kgo.RangeBalancer())
				env.run(t, batchConsumer{before: once("a3", func(ctx context.Context, _ execFunc) error { return cmp.Or(hang.wait(ctx), result) })},
					balancer, kgo.InstanceID("2"))
				hang.await(t, 1)

				env.produce(t, orders("a5 a6")...)
				env.run(t, batchConsumer{}, balancer, kgo.InstanceID("1"))
				env.await(t, lockWaiters, "1")
				if got := env.committedOffset(t); got != 1 {
					t.Errorf("committed offset %d, want 1", got)
				}

				close(hang.open)
				env.await(t, orderedEffects, "a1 a2 a3 a4 a5 a6")
				env.await(t, deadLetterCount, "0")
			})
		})
	}
}

const lockWaiters = `SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock' AND wait_event <> 'extend'`

func TestKillInMidBatch(t *testing.T) {
	env := newEnv(t)
	env.db.Exec(t, `CREATE TABLE applied (nr bigserial, key text, sequence int UNIQUE, instance text, healthy bool, partition int, wait_ms float8)`)
	writer := eventWriter{topic: "orders", sequences: map[string]int{}}
	var records []*kgo.Record
	for range 9 {
		records = append(records, writer.next("a", incidentPayload{}))
	}
	env.produce(t, records...)

	// The handler waits for this row in the middle of the third batch.
	blocker := env.db.Connect(t)
	_, err := blocker.Exec(t.Context(), `BEGIN; INSERT INTO applied (sequence) VALUES (8)`)
	check(t, err)

	d := deployment{Database: env.db.URL(), Brokers: env.cluster.ListenAddrs()[0], Failing: "orders", Healthy: "payments", Tries: 1, BatchSize: 4}
	_, kill := d.start(t, "killed")
	env.await(t, lockWaiters, "1")
	kill()
	_, err = blocker.Exec(t.Context(), `ROLLBACK`)
	check(t, err)

	d.start(t, "next")
	env.await(t, `SELECT string_agg(instance || sequence, ' ' ORDER BY nr) FROM applied`, "killed1 killed2 killed3 killed4 killed5 next6 next7 next8 next9")
	env.await(t, deadLetterCount, "0")
}

func TestRunRejectsInvalidBatchSettings(t *testing.T) {
	handleBatch := func(context.Context, pgx.Tx, []inbox.Event) error { return nil }
	for want, c := range map[string]inbox.Consumer[pgx.Tx]{
		"not both":     {Handle: recordEffect, HandleBatch: handleBatch},
		"BatchSize":    {Handle: recordEffect, BatchSize: -1},
		"BatchTimeout": {HandleBatch: handleBatch, BatchTimeout: -1},
	} {
		if err := c.Run(t.Context()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Run returned %v, want %q", err, want)
		}
	}
}

func TestManualsStatementClaimsABatch(t *testing.T) {
	page, err := os.ReadFile("../docs/events/consumers.md")
	check(t, err)
	statement := regexp.MustCompile(`(?s)select n, inbox_claim.*?;`).Find(page)
	parameters := strings.NewReplacer(":event_ids", "$1", ":topics", "$2", ":keys", "$3", ":sources", "$4")

	_, pool := database(t)
	tx, err := pool.Begin(t.Context())
	check(t, err)
	defer tx.Rollback(t.Context())

	rows, _ := tx.Query(t.Context(), parameters.Replace(string(statement)),
		[]string{"1", "2", "1", "1"}, []string{"t", "t", "t", "t"}, []string{"a", "b", "a", "a"}, []string{"shop", "shop", "shop", "crm"})
	got, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) ([]any, error) { return row.Values() })
	check(t, err)
	if want := "[[1 true] [2 true] [3 false] [4 true]]"; fmt.Sprint(got) != want {
		t.Errorf("got %v, want %s", got, want)
	}
}
