package inbox_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
	"walrelay/test/harness"
)

// metric returns the value of walrelay_inbox_name, where name may end in a slash and a label's value. A histogram has its count, and
// with the suffix _sum its sum. An absent metric is -1.
func metric(t *testing.T, registry *prometheus.Registry, name string) float64 {
	t.Helper()
	families, err := registry.Gather()
	check(t, err)

	for _, family := range families {
		for _, m := range family.Metric {
			series := strings.TrimPrefix(family.GetName(), "walrelay_inbox_")
			for _, label := range m.Label {
				if label.GetName() != "consumer" {
					series += "/" + label.GetValue()
				}
			}

			switch name {
			case series:
				return m.GetCounter().GetValue() + m.GetGauge().GetValue() + float64(m.GetHistogram().GetSampleCount())
			case series + "_sum":
				return m.GetHistogram().GetSampleSum()
			}
		}
	}
	return -1
}

func awaitMetrics(t *testing.T, registry *prometheus.Registry, want map[string]float64) {
	t.Helper()
	for name, value := range want {
		harness.Eventually(t, fmt.Sprint(name, " was ", value), func() bool { return metric(t, registry, name) == value })
	}
}

// watched is a consumer that checks its servers frequently.
type watched struct {
	inbox.Consumer[pgx.Tx]
	registry *prometheus.Registry
	output   *logOutput
}

func (env *testEnv) newWatched(t *testing.T) *watched {
	in, err := inbox.New(env.conn, inbox.Config{Consumer: "billing"})
	check(t, err)
	in.SetProbeEvery(100 * time.Millisecond)

	w := &watched{registry: prometheus.NewPedanticRegistry()}
	w.Consumer = inbox.Consumer[pgx.Tx]{Inbox: in, Handle: recordEffect, Tries: 1, Registry: w.registry}
	w.Log, w.output = captureLog()
	t.Cleanup(func() { t.Log(w.output) })
	return w
}

func (w *watched) start(t *testing.T, opts ...kgo.Opt) (stop func()) {
	return runConsumer(t, &w.Consumer, append(opts, kgo.AutoCommitInterval(100*time.Millisecond))...)
}

// awaitReady waits until Ready returns an error with reason, or nil if that is empty.
func (w *watched) awaitReady(t *testing.T, reason string) {
	t.Helper()
	harness.Eventually(t, "Ready reported "+reason, func() bool {
		err := w.Ready()
		return (err == nil) == (reason == "") && strings.Contains(fmt.Sprint(err), reason)
	})
}

func TestMetrics(t *testing.T) {
	for _, batchSize := range []int{1, 100} {
		t.Run(fmt.Sprint(batchSize), func(t *testing.T) {
			env := newEnv(t)
			created := time.Now().Add(-time.Hour).Format(time.RFC3339Nano)
			for _, id := range strings.Fields("a1 a2 a1 a3") {
				env.produce(t, withHeaders("orders", id[:1], "event_id", id, "created_at", created))
			}

			w := env.newWatched(t)
			w.BatchSize = batchSize
			w.Handle = func(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
				if e.ID == "b1" {
					return errBug
				}
				return recordEffect(ctx, tx, e)
			}
			stop := w.start(t, env.broker)
			awaitMetrics(t, w.registry, map[string]float64{"events_handled_total": 3, "events_duplicate_total": 1, "handler_seconds": 3,
				"created_to_effect_seconds": 3, "dead_letters": 0, "oldest_dead_letter_seconds": 0, "ready": 1, "rewinds_total/refused": 0})
			if hours := metric(t, w.registry, "created_to_effect_seconds_sum") / 3600; hours < 3 || hours > 3.5 {
				t.Errorf("three events of an hour ago took %f hours", hours)
			}

			env.produce(t, record("b", "b1"), record("b", "b2"))
			awaitMetrics(t, w.registry, map[string]float64{"events_failed_total/poison": 1, "events_failed_total/behind": 1, "dead_letters": 2})
			env.db.Exec(t, `UPDATE inbox_dead_letter SET set_aside_at = now() - interval '1 hour' WHERE event_id = 'b1'`)
			harness.Eventually(t, "the age was an hour", func() bool { return metric(t, w.registry, "oldest_dead_letter_seconds") >= 3600 })
			stop()
			awaitMetrics(t, w.registry, map[string]float64{"ready": 0, "dead_letters": -1})

			// A second call of Run continues the counters.
			w.Handle = recordEffect
			w.start(t, env.broker)
			awaitMetrics(t, w.registry, map[string]float64{"events_handled_total": 5, "dead_letters": 0})
		})
	}
}

func TestMetricsWithTheReleasedFunctions(t *testing.T) {
	env := newEnv(t)
	env.installReleased(t)
	env.produce(t, record("a", "1"))
	w := env.newWatched(t)
	w.start(t, env.broker)
	w.output.await(t, "missing or outdated")
	w.output.await(t, "cannot count the dead letters")
	awaitMetrics(t, w.registry, map[string]float64{"events_handled_total": 1, "ready": 1, "dead_letters": -1})
}

// interruptibleDB fails to begin transactions while it is down.
type interruptibleDB struct {
	inbox.PgxDB
	down atomic.Bool
}

func (db *interruptibleDB) Begin(ctx context.Context) (pgx.Tx, error) {
	if db.down.Load() {
		return nil, errUnavailable
	}
	return db.PgxDB.Begin(ctx)
}

func TestReady(t *testing.T) {
	env := newEnv(t)
	db := &interruptibleDB{PgxDB: env.conn}
	env.conn = db
	w := env.newWatched(t)
	w.Inbox.SetWarnAfter(200 * time.Millisecond)
	hang := newGate("2")
	w.Handle = hang.handle
	w.awaitReady(t, "not running")

	stop := w.start(t, env.broker)
	w.awaitReady(t, "topic orders: it does not exist")
	w.output.await(t, `subject="topic orders" error="it does not exist"`)

	// The topic payments stays missing.
	env.produce(t, record("a", "1"))
	w.awaitReady(t, "")
	w.output.await(t, `read from kafka again" subject="topic orders"`)

	db.down.Store(true)
	w.awaitReady(t, "the database is unavailable")
	db.down.Store(false)
	w.awaitReady(t, "")

	env.produce(t, record("a", "2"))
	w.awaitReady(t, "partition orders/0 has finished no event")
	if seconds := metric(t, w.registry, "stalled_seconds"); seconds < 0.2 {
		t.Errorf("stalled for %f seconds", seconds)
	}
	close(hang.open)
	awaitMetrics(t, w.registry, map[string]float64{"ready": 1, "stalled_seconds": 0})

	stop()
	w.awaitReady(t, "not running")
	if n := strings.Count(w.output.String(), `subject="topic payments"`); n != 1 {
		t.Errorf("the missing topic was logged %d times", n)
	}
}

func TestUnreachableBrokerIsLogged(t *testing.T) {
	for name, seedAnswers := range map[string]bool{"seed": false, "advertised address": true} {
		t.Run(name, func(t *testing.T) {
			env := newEnv(t)
			env.produce(t, record("a", "1"))
			advertised := env.cluster.ListenAddrs()[0]
			var reachable atomic.Bool
			dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
				if !reachable.Load() && (addr == advertised || !seedAnswers) {
					return nil, &net.OpError{Op: "dial", Err: errors.New("no route to " + addr)}
				}
				return new(net.Dialer).DialContext(ctx, network, advertised)
			}

			w := env.newWatched(t)
			w.start(t, kgo.SeedBrokers("seed.test:9092"), kgo.Dialer(dial), kgo.RequestRetries(1))
			w.output.await(t, "cannot read from kafka")
			w.output.await(t, map[bool]string{false: "seed.test:9092", true: advertised}[seedAnswers])
			w.awaitReady(t, "no route")

			reachable.Store(true)
			w.output.await(t, `read from kafka again" subject="broker`)
			w.awaitReady(t, "")
		})
	}
}

// kgo alone would take five minutes.
func TestNewTopicsAndPartitionsAreRead(t *testing.T) {
	env := newEnv(t)
	w := env.newWatched(t)
	w.start(t, env.broker, kgo.ConsumeRegex(), kgo.ConsumeTopics("^orders$", "^pay"))
	w.output.await(t, `subject="pattern ^pay" error="no topic matches it"`)
	env.produce(t, record("a", "1"))
	env.await(t, sortedEffects, "a:1")

	env.produce(t, payment("p", "2"))
	env.await(t, sortedEffects, "a:1 p:2")

	producer := env.producer(t, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	_, err := kadm.NewClient(producer).CreatePartitions(t.Context(), 1, "orders")
	check(t, err)
	added := record("b", "3")
	added.Partition = 1
	check(t, producer.ProduceSync(t.Context(), added).FirstErr())
	env.await(t, sortedEffects, "a:1 b:3 p:2")
}
