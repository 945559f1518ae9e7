package inbox_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
	"walrelay/test/harness"
)

// outage is a handler that fails until it is over.
type outage struct {
	over     atomic.Bool
	failures atomic.Int32
}

func (o *outage) handle(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
	if o.over.Load() {
		return recordEffect(ctx, tx, e)
	}
	o.failures.Add(1)
	return errUnavailable
}

func TestOutageEndsForKeysThatNeverRecur(t *testing.T) {
	env := newEnv(t)
	var service outage
	env.startAfterPass(t, inbox.Consumer[pgx.Tx]{Handle: service.handle})
	env.produce(t, record("a", "1"), record("b", "2"), record("c", "3"))
	env.await(t, deadLetterCount, "3")

	service.over.Store(true)
	env.produce(t, record("d", "4"))
	harness.Eventually(t, "the stored events were handled", func() bool { return env.db.Text(t, claimCount) == "4" })
}

// Every new event is blocked, so only a retry can show that the outage is over.
func TestOutageEndsForABusyKey(t *testing.T) {
	env := newEnv(t)
	var service outage
	env.startAfterPass(t, inbox.Consumer[pgx.Tx]{Handle: func(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
		if service.failures.Load() == 1 {
			time.Sleep(300 * time.Millisecond) // the first retry is slow
		}
		return service.handle(ctx, tx, e)
	}})

	producer := env.producer(t)
	var written []string
	writeUntil := func(what string, holds func() bool) {
		t.Helper()
		harness.Eventually(t, what, func() bool {
			id := fmt.Sprint(len(written))
			written = append(written, "a:"+id)
			check(t, producer.ProduceSync(t.Context(), record("a", id)).FirstErr())
			return holds()
		})
	}

	began := time.Now()
	writeUntil("two retries failed", func() bool { return service.failures.Load() >= 3 })
	service.over.Store(true)
	writeUntil("a retry succeeded", func() bool { return env.db.Text(t, claimCount) != "0" })
	if took := time.Since(began); took < 7*time.Second {
		t.Errorf("three retries within %s, want pauses of 2 s, 3 s and 2 s", took)
	}
	harness.Eventually(t, "the key caught up", func() bool { return env.db.Text(t, orderedEffects) == strings.Join(written, " ") })
}

// The pass hangs in its first event, so the backlog reaches the other keys before it.
func TestCorrectedHandlerLogsNoDeadLetter(t *testing.T) {
	env := newEnv(t)
	env.db.Exec(t, `SELECT inbox_set_aside('billing', key, 'orders', key, null, null, 'bug') FROM unnest('{slow, a, b}'::text[]) key`)
	env.produce(t, record("a", "1"), record("b", "2"), record("a", "3"), payment("p", "4"))
	log, output := captureLog()
	env.start(t, inbox.Consumer[pgx.Tx]{Handle: newGate("slow").handle, Log: log})
	env.await(t, orderedEffects+` WHERE event <> 'p:4'`, "a:a a:1 b:b b:2 a:3")
	if output.String() != "" {
		t.Errorf("log:\n%s", output)
	}
}

func TestOnlyAFailedEventIsAnError(t *testing.T) {
	env := newEnv(t)
	log, output := captureLog()
	env.startAfterPass(t, inbox.Consumer[pgx.Tx]{Handle: new(outage).handle, Log: log})
	env.produce(t, record("a", "1"), record("a", "2"))
	output.await(t, "event_id=2")
	if got := output.String(); strings.Count(got, "ERROR") != 1 {
		t.Fatalf("log:\n%s", got)
	}

	// Once the first event is discarded, the second gets its first try.
	env.db.Exec(t, `BEGIN; SELECT inbox_claim('billing', '1'); COMMIT`)
	env.produce(t, record("a", "3"))
	output.await(t, `level=ERROR msg="event dead-lettered" event_id=2`)
}

func TestSlowHandlerIsLogged(t *testing.T) {
	env := newEnv(t)
	env.produce(t, record("a", "fast"), record("a", "slow"))
	log, output := captureLog()
	slow := newGate("slow")
	env.start(t, inbox.Consumer[pgx.Tx]{Handle: slow.handle, Log: log})
	harness.Eventually(t, "the handler hung", slow.entered.Load)

	time.Sleep(time.Minute)
	output.await(t, "event_id=slow")
	close(slow.open)
	env.await(t, orderedEffects, "a:fast a:slow")
	if got := output.String(); strings.Count(got, "handler has run for a minute") != 1 {
		t.Errorf("log:\n%s", got)
	}
}

func TestRunReturnsIfItsConnectionIsClosed(t *testing.T) {
	env := newEnv(t)
	env.produce(t, record("a", "1"))
	in, err := inbox.New(env.db.Connect(t), inbox.Config{Consumer: "billing"})
	check(t, err)
	c := inbox.Consumer[pgx.Tx]{Inbox: in, Log: slog.New(slog.NewTextHandler(t.Output(), nil)), Handle: func(ctx context.Context, tx pgx.Tx, _ inbox.Event) error {
		_, err := tx.Exec(ctx, `SELECT pg_terminate_backend(pg_backend_pid())`)
		return err
	}}

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := c.Run(ctx, env.broker, kgo.ConsumeTopics("orders")); !errors.Is(err, pgconn.ErrConnClosed) {
		t.Errorf("Run returned %v", err)
	}

	env.start(t, inbox.Consumer[pgx.Tx]{})
	env.await(t, orderedEffects, "a:1")
}

func TestRecreatedTopicNeedsARestart(t *testing.T) {
	t.Parallel()
	db, pool := database(t)
	kafka := harness.Kafka(t)
	topic := kafka.Topic(t, 1)
	env := &testEnv{db: db, conn: pool, broker: kgo.SeedBrokers(strings.Split(kafka.Brokers(), ",")...)}
	opts := []kgo.Opt{kgo.ConsumeTopics(topic), kgo.ConsumerGroup(topic), kgo.MetadataMinAge(100 * time.Millisecond), kgo.AutoCommitInterval(time.Hour)}
	log, output := captureLog()
	stop := env.start(t, inbox.Consumer[pgx.Tx]{Log: log}, opts...)
	env.produce(t, withHeaders(topic, "a", "event_id", "1"))
	env.await(t, orderedEffects, "a:1")

	admin := kadm.NewClient(kafka.Client(t))
	_, err := admin.DeleteTopic(t.Context(), topic)
	check(t, err)
	_, err = admin.CreateTopic(t.Context(), 1, 1, nil, topic)
	check(t, err)
	output.await(t, "restart the consumer")
	stop()

	producer := kafka.Client(t, kgo.UnknownTopicRetries(-1))
	check(t, producer.ProduceSync(t.Context(), withHeaders(topic, "a", "event_id", "2")).FirstErr())
	env.start(t, inbox.Consumer[pgx.Tx]{}, opts...)
	env.await(t, orderedEffects, "a:1 a:2")
}

// Each partition has a key whose dead letter hangs, as in a timeout. Their retries must not take all connections.
func TestSlowRetriesOfManyPartitionsLeaveConnections(t *testing.T) {
	const partitions = 8
	env := newEnv(t)
	env.conn = env.pool(t, 4)
	env.fillPartitions(t, partitions, nil)
	retries := newBarrier()
	env.startAfterPass(t, inbox.Consumer[pgx.Tx]{Handle: func(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
		if e.Offset < 0 {
			return retries.wait(ctx)
		}
		return recordEffect(ctx, tx, e)
	}})
	env.await(t, claimCount, fmt.Sprint(partitions))
	env.db.Exec(t, fmt.Sprintf(`SELECT inbox_set_aside('billing', 'stored' || n, 'orders', 'bad' || n, null, null, 'timeout')
		FROM generate_series(0, %d) n`, partitions-1))

	var records []*kgo.Record
	for n := range int32(partitions) {
		for _, key := range []string{fmt.Sprint("bad", n), fmt.Sprint("good", n)} {
			r := record(key, key)
			r.Partition = n
			records = append(records, r)
		}
	}
	check(t, env.producer(t, kgo.RecordPartitioner(kgo.ManualPartitioner())).ProduceSync(t.Context(), records...).FirstErr())

	retries.await(t, 1)
	env.await(t, fmt.Sprintf(`SELECT (count(*) >= %d)::text FROM effects WHERE event LIKE 'good%%'`, partitions-1), "true")
	close(retries.open)
}

func TestFirstFailureInAPassIsLogged(t *testing.T) {
	env := newEnv(t)
	log, output := captureLog()
	stop := env.start(t, inbox.Consumer[pgx.Tx]{Handle: new(outage).handle, Log: log})
	env.produce(t, record("a", "1"), record("a", "2"))
	output.await(t, "event_id=2")
	stop()

	env.db.Exec(t, `BEGIN; SELECT inbox_claim('billing', '1'); COMMIT`)
	env.start(t, inbox.Consumer[pgx.Tx]{Handle: new(outage).handle, Log: log})
	output.await(t, `level=ERROR msg="event dead-lettered" event_id=2`)
}

// reconnectingConn replaces its connection once it has found that closed.
type reconnectingConn struct{ *pgx.Conn }

func (c *reconnectingConn) Begin(ctx context.Context) (pgx.Tx, error) {
	tx, err := c.Conn.Begin(ctx)
	if errors.Is(err, pgconn.ErrConnClosed) {
		if conn, connectErr := pgx.ConnectConfig(ctx, c.Config()); connectErr == nil {
			c.Conn = conn
		}
	}
	return tx, err
}

func TestRunContinuesWithAWrapperThatReconnects(t *testing.T) {
	env := newEnv(t)
	conn := &reconnectingConn{env.db.Connect(t)}
	t.Cleanup(func() { check(t, conn.Close(context.Background())) })
	env.conn = conn

	env.produce(t, record("a", "1"))
	env.start(t, inbox.Consumer[pgx.Tx]{Handle: func(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
		if e.ID == "1" && e.Offset >= 0 {
			return tx.Conn().Close(ctx)
		}
		return recordEffect(ctx, tx, e)
	}})
	env.produce(t, record("b", "2"))
	env.await(t, orderedEffects+` WHERE event = 'b:2'`, "b:2")
}

// The pass of each consumer hangs in a dead letter. A further retry would take the last transaction.
func TestSmallPoolLeavesRetriesToThePass(t *testing.T) {
	for poolSize, consumers := range map[int]int{3: 1, 4: 2} {
		t.Run(fmt.Sprint(poolSize), func(t *testing.T) {
			env := newEnv(t)
			env.db.Exec(t, `SELECT inbox_set_aside('billing', key, 'orders', key, null, null, 'timeout') FROM unnest('{a, b}'::text[]) key`)
			in, err := inbox.New(env.pool(t, poolSize), inbox.Config{Consumer: "billing"})
			check(t, err)

			retries := newBarrier()
			c := inbox.Consumer[pgx.Tx]{Inbox: in, Handle: func(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
				if e.Offset < 0 {
					return retries.wait(ctx)
				}
				return recordEffect(ctx, tx, e)
			}}

			// Each consumer gets two partitions, and so runs its handlers concurrently.
			env.produce(t, record("x", "1"), payment("y", "2"))
			for n := range consumers {
				startConsumer(t, c, env.broker, kgo.ConsumerGroup(fmt.Sprint("group", n)))
			}
			env.await(t, `SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()
				AND (state = 'idle in transaction' OR wait_event = 'transactionid') AND xact_start < now() - interval '1 second'`, fmt.Sprint(consumers))

			env.produce(t, record("b", "3"), record("c", "4"))
			env.await(t, sortedEffects, "c:4 x:1 y:2")
		})
	}
}
