package inbox_test

import (
	"context"
	"database/sql"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
	"walrelay/test/harness"
)

// fillPartitions creates the topic orders, with one event in each partition.
func (env *testEnv) fillPartitions(t *testing.T, partitions int32, payload []byte) {
	producer := env.producer(t, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	_, err := kadm.NewClient(producer).CreateTopic(t.Context(), partitions, 1, nil, "orders")
	check(t, err)

	var records []*kgo.Record
	for n := range partitions {
		r := record(fmt.Sprint(n), fmt.Sprint(n))
		r.Partition = n
		r.Value = payload
		records = append(records, r)
	}
	check(t, producer.ProduceSync(t.Context(), records...).FirstErr())
}

func (env *testEnv) pool(t *testing.T, size int) *pgxpool.Pool {
	pool, err := pgxpool.New(t.Context(), fmt.Sprint(env.db.URL(), "&pool_max_conns=", size))
	check(t, err)
	t.Cleanup(pool.Close)
	return pool
}

// barrier makes handlers wait until it is opened, and counts them.
type barrier struct {
	arrived atomic.Int32
	open    chan struct{}
}

func newBarrier() *barrier { return &barrier{open: make(chan struct{})} }

func (b *barrier) wait(ctx context.Context) error {
	b.arrived.Add(1)
	select {
	case <-b.open:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (b *barrier) await(t *testing.T, handlers int) {
	t.Helper()
	harness.Eventually(t, fmt.Sprint(handlers, " handlers ran"), func() bool { return int(b.arrived.Load()) >= handlers })
}

// Two consumers share the inbox, and therefore its limit.
func TestHandlerCanUseThePool(t *testing.T) {
	env := newEnv(t)
	env.fillPartitions(t, 12, nil)
	pool := env.pool(t, 4)
	in, err := inbox.New(pool, inbox.Config{Consumer: "billing"})
	check(t, err)

	handlers := newBarrier()
	c := inbox.Consumer[pgx.Tx]{Inbox: in, Keep: time.Hour, Handle: func(ctx context.Context, _ pgx.Tx, e inbox.Event) error {
		if e.ID == "first" {
			return nil
		}
		if err := handlers.wait(ctx); err != nil {
			return err
		}
		return pool.Ping(ctx)
	}}

	var polled pollCounter
	env.produce(t, payment("p", "first"))
	startConsumer(t, c, env.broker, kgo.ConsumeTopics("payments"), kgo.ConsumerGroup("payments"), kgo.WithHooks(&polled))
	env.await(t, claimCount, "1")

	startConsumer(t, c, env.broker, kgo.ConsumeTopics("orders"))
	handlers.await(t, 3)
	env.produce(t, payment("p", "second"))
	harness.Eventually(t, "the payment was polled", func() bool { return polled.Load() == 2 })

	// Process is not limited, and gets the remaining connection.
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	check(t, in.Process(ctx, inbox.Event{ID: id}, func(pgx.Tx) error { return nil }))
	close(handlers.open)
	env.await(t, claimCount, "15")
}

func TestConnectionsAreLimited(t *testing.T) {
	for poolSize, want := range map[int]int{0: 32, 1: 1, 2: 2, 3: 2, 6: 5} {
		t.Run(fmt.Sprint(poolSize), func(t *testing.T) {
			env := newEnv(t)
			env.fillPartitions(t, 40, nil)
			pool, err := sql.Open("pgx", env.db.URL())
			check(t, err)
			t.Cleanup(func() { check(t, pool.Close()) })

			in, err := inbox.NewSQL(pool, inbox.Config{Consumer: "billing"})
			check(t, err)
			pool.SetMaxOpenConns(poolSize)
			pool.SetMaxIdleConns(100) // the pool then closes no connection

			handlers := newBarrier()
			startConsumer(t, inbox.Consumer[*sql.Tx]{Inbox: in, Tries: 1, Keep: time.Hour, Handle: func(ctx context.Context, _ *sql.Tx, _ inbox.Event) error {
				if err := handlers.wait(ctx); err != nil {
					return err
				}
				return errBug
			}}, env.broker)
			handlers.await(t, want)
			close(handlers.open)
			env.await(t, deadLetterCount, "40")

			if got := pool.Stats().OpenConnections; got != want {
				t.Errorf("%d connections, want %d", got, want)
			}
		})
	}
}

func TestOnePartitionHasOneHandlerAtATime(t *testing.T) {
	env := newEnv(t)
	env.db.Exec(t, `SELECT inbox_set_aside('billing', 'stored' || n, 'orders', 'a', null, null, 'bug') FROM generate_series(1, 100) n`)
	var records []*kgo.Record
	for i := range 100 {
		records = append(records, record("b", fmt.Sprint(i)))
	}
	env.produce(t, records...)

	var running sync.Mutex
	var overlapped atomic.Bool
	env.start(t, inbox.Consumer[pgx.Tx]{Handle: func(ctx context.Context, tx pgx.Tx, _ inbox.Event) error {
		if !running.TryLock() {
			overlapped.Store(true)
			return nil
		}
		defer running.Unlock()
		_, err := tx.Exec(ctx, `SELECT pg_sleep(0.005)`)
		return err
	}})
	env.await(t, claimCount, "200")
	if overlapped.Load() {
		t.Error("the handler was called concurrently")
	}
}

func TestSecondPartitionReleasesAWaitingHandler(t *testing.T) {
	env := newEnv(t)
	env.db.Exec(t, `SELECT inbox_set_aside('billing', '1', 'orders', 'a', null, null, 'bug')`)
	retry := newGate("1")
	var polled pollCounter
	env.start(t, inbox.Consumer[pgx.Tx]{Handle: retry.handle}, kgo.AllowAutoTopicCreation(), kgo.WithHooks(&polled))
	harness.Eventually(t, "the pass hung", retry.entered.Load)

	env.produce(t, record("b", "2"))
	harness.Eventually(t, "the record was polled", func() bool { return polled.Load() > 0 })
	env.produce(t, payment("p", "3"))
	env.await(t, sortedEffects, "b:2 p:3")
}
