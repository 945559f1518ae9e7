package inbox_test

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
	"walrelay/internal/localdev"
	"walrelay/test/harness"
)

// testEnv is an inbox and a broker with the topics orders and payments.
type testEnv struct {
	db      *harness.Database
	conn    inbox.PgxDB
	broker  kgo.Opt
	cluster *kfake.Cluster
}

func newEnv(t *testing.T) *testEnv {
	t.Parallel()
	db, pool := database(t)
	broker := harness.FakeKafka(t, localdev.BrokerOptions{Partitions: 1, AutoCreate: true})
	return &testEnv{db, pool, kgo.SeedBrokers(broker.Addr()), broker.Cluster()}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (env *testEnv) producer(t *testing.T, opts ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(opts, env.broker, kgo.AllowAutoTopicCreation())...)
	check(t, err)
	t.Cleanup(client.Close)
	return client
}

func (env *testEnv) produce(t *testing.T, records ...*kgo.Record) {
	check(t, env.producer(t).ProduceSync(t.Context(), records...).FirstErr())
}

// start runs c as consumer billing. The default handler records key:id in table effects.
func (env *testEnv) start(t *testing.T, c inbox.Consumer[pgx.Tx], opts ...kgo.Opt) (stop func()) {
	in, err := inbox.New(env.conn, inbox.Config{Consumer: "billing"})
	check(t, err)
	in.SetProbeEvery(time.Hour) // a slow test would otherwise log the topic that it does not use
	c.Inbox = in
	c.Tries = cmp.Or(c.Tries, 1)
	if c.Handle == nil {
		c.Handle = recordEffect
	}
	return startConsumer(t, c, append(opts, env.broker)...)
}

// startConsumer runs c, by default for the topics orders and payments.
func startConsumer[Tx any](t *testing.T, c inbox.Consumer[Tx], opts ...kgo.Opt) (stop func()) {
	return runConsumer(t, &c, opts...)
}

func runConsumer[Tx any](t *testing.T, c *inbox.Consumer[Tx], opts ...kgo.Opt) (stop func()) {
	c.ShutdownTimeout = cmp.Or(c.ShutdownTimeout, -1) // many handlers hang until they are canceled
	c.Log = cmp.Or(c.Log, slog.New(slog.NewTextHandler(t.Output(), nil)))
	defaults := []kgo.Opt{kgo.ConsumeTopics("orders", "payments"), kgo.HeartbeatInterval(100 * time.Millisecond)}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- c.Run(ctx, append(defaults, opts...)...) }()
	stop = sync.OnceFunc(func() { cancel(); check(t, <-done) })
	t.Cleanup(stop)
	return stop
}

func recordEffect(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
	_, err := tx.Exec(ctx, `INSERT INTO effects (event) VALUES ($1)`, string(e.Key)+":"+e.ID)
	return err
}

func (env *testEnv) await(t *testing.T, query, want string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	env.db.Eventually(ctx, t, want, query)
}

const (
	sortedEffects   = `SELECT string_agg(event, ' ' ORDER BY event) FROM effects`
	orderedEffects  = `SELECT string_agg(event, ' ' ORDER BY nr) FROM effects`
	deadLetterCount = `SELECT count(*) FROM inbox_dead_letter`
	claimCount      = `SELECT count(*) FROM inbox`
)

// payment returns a record for the second partition.
func payment(key, id string) *kgo.Record {
	return withHeaders("payments", key, "event_id", id, "event_type", "Paid")
}

func withHeaders(topic, key string, pairs ...string) *kgo.Record {
	r := &kgo.Record{Topic: topic, Key: []byte(key), Value: []byte(`{"specversion":"1.0","id":"structured","type":"Created"}`)}
	for i := 0; i < len(pairs); i += 2 {
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: pairs[i], Value: []byte(pairs[i+1])})
	}
	return r
}

// Each event keeps its identity when it is dead-lettered by a panic, retried and redelivered.
func TestIdentitySurvivesPanicAndRetry(t *testing.T) {
	env := newEnv(t)
	env.conn = env.db.Connect(t) // two partitions share one connection
	produce := func() {
		env.produce(t,
			withHeaders("orders", "a", "event_id", "1", "outbox_source", "eu"),
			withHeaders("orders", "b", "event_id", "1", "outbox_source", "us", "ce_id", "forwarded"),
			withHeaders("payments", "c", "id", "1"),
			withHeaders("orders", "d", "id", "forwarded", "ce_id", "2"),
			withHeaders("orders", "e", "id", "forwarded", "content-type", "application/cloudevents+json"))
	}

	produce()
	stop := env.start(t, inbox.Consumer[pgx.Tx]{Handle: func(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
		panic(errors.Join(recordEffect(ctx, tx, e), errors.New("bug")))
	}})
	env.await(t, deadLetterCount+` WHERE reason LIKE '%handler panicked: bug'`, "5")
	stop()

	env.conn = env.db.Connect(t)
	env.start(t, inbox.Consumer[pgx.Tx]{})
	env.await(t, deadLetterCount, "0")
	produce()
	env.produce(t, withHeaders("orders", "y", "event_id", "9"), withHeaders("payments", "z", "event_id", "9"))
	env.await(t, sortedEffects, "a:1 b:1 c:1 d:2 e:structured y:9 z:9")
}

// Consumers in other languages may store any JSON as a dead letter's headers. Earlier versions
// found no id in a structured CloudEvent, and stored each copy under its topic/partition/offset.
func TestRetryOfForeignDeadLetters(t *testing.T) {
	env := newEnv(t)
	env.db.Exec(t, `SELECT inbox_set_aside('billing', '1', 'orders', 'a', null, null, 'bug');
		SELECT inbox_set_aside('billing', '2', 'orders', 'a', null, '{"n": 1, "h": null}', 'bug');
		SELECT inbox_set_aside('billing', 'orders/0/' || n, 'orders', 'a', '{"id": "3"}', '{"content-type": "application/cloudevents+json"}', 'no id')
		FROM generate_series(1, 2) n`)
	env.start(t, inbox.Consumer[pgx.Tx]{})
	env.await(t, deadLetterCount, "0")
	env.await(t, sortedEffects, "a:1 a:2 a:3")
}

func TestAbortedRecordsAreSkipped(t *testing.T) {
	env := newEnv(t)
	producer := env.producer(t, kgo.TransactionalID("relay"))
	check(t, producer.BeginTransaction())
	check(t, producer.ProduceSync(t.Context(), record("a", "aborted")).FirstErr())
	check(t, producer.EndTransaction(t.Context(), kgo.TryAbort))
	env.produce(t, record("a", "committed"))
	env.start(t, inbox.Consumer[pgx.Tx]{})
	env.await(t, sortedEffects, "a:committed")
}

func TestKeepPrunesOnlyOwnClaims(t *testing.T) {
	env := newEnv(t)
	env.db.Exec(t, `INSERT INTO inbox VALUES ('billing', 'old', 't', now() - interval '2 days'), ('billing', 'new', 't', now() - interval '1 hour'),
		('mail', 'old', 't', now() - interval '2 days')`)
	env.start(t, inbox.Consumer[pgx.Tx]{Keep: 24 * time.Hour})
	env.await(t, `SELECT string_agg(consumer || ':' || event_id, ' ' ORDER BY consumer) FROM inbox`, "billing:new mail:old")
}

// A rebalance moves the partition while its old owner is inside a handler, which then fails.
func TestRebalanceDuringFailingHandler(t *testing.T) {
	env := newEnv(t)
	env.produce(t, record("a", "1"))
	entered := make(chan struct{})
	release := make(chan struct{})

	// The range balancer assigns the only partition to the lowest instance id.
	balancer := kgo.Balancers(kgo.RangeBalancer())
	env.start(t, inbox.Consumer[pgx.Tx]{Handle: func(ctx context.Context, _ pgx.Tx, _ inbox.Event) error {
		close(entered)
		select {
		case <-release:
		case <-ctx.Done():
		}
		return errors.New("timeout")
	}}, balancer, kgo.InstanceID("2"))

	<-entered
	env.start(t, inbox.Consumer[pgx.Tx]{}, balancer, kgo.InstanceID("1"))
	const sessions = `SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND `
	env.await(t, sessions+`wait_event = 'transactionid'`, "1")

	close(release)
	env.await(t, sortedEffects, "a:1")
	env.await(t, sessions+`backend_xid IS NOT NULL`, "0")
	env.produce(t, record("a", "2"))
	env.await(t, sortedEffects, "a:1 a:2")
	env.await(t, deadLetterCount, "0")
}
