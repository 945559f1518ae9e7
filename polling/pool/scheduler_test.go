package pool

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/caarlos0/env/v11"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/polling"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/shard"
	"walrelay/sink"
	"walrelay/test/pgfake"
	"walrelay/test/pgfake/memnet"
)

const restartedTables = 40

// restart is the outcome of a worker's start, in times since that.
type restart struct {
	started, polled []time.Duration // the end of each table's start and of its first poll, in ascending order
}

// restartWorker opens the sessions of all tables of a worker at once, in virtual time. Each start and each poll occupies
// the worker for the given time. With backlog, a table polls until all have started, and otherwise once.
func restartWorker(t *testing.T, start, poll time.Duration, backlog bool) (r restart) {
	synctest.Test(t, func(t *testing.T) {
		p := newIdlePool(t, memnet.New())
		ctx, stop := context.WithCancel(t.Context())
		var mu sync.Mutex
		began := time.Now()
		record := func(times *[]time.Duration) {
			mu.Lock()
			defer mu.Unlock()
			*times = append(*times, time.Since(began))
		}

		hasRows := func() bool {
			mu.Lock()
			defer mu.Unlock()
			return backlog && len(r.started) < restartedTables && time.Since(began) < 10*restartedTables*(start+poll)
		}

		var sessions, worker sync.WaitGroup
		for oid := range uint32(restartedTables) {
			table := p.Add(oid, "")
			sessions.Go(func() {
				defer table.Close()
				conn, err := table.Open(ctx, polling.HostedSession{})
				if err == nil {
					err = table.Acquire(ctx, leader.New(conn.PgConn(), oid, shard.ID{}), func() {})
				}
				if err != nil {
					t.Error(err)
					return
				}

				time.Sleep(start)
				record(&r.started)
				for first := true; first || hasRows(); first = false {
					if err := table.Wait(ctx, 0); err != nil {
						t.Error(err)
						return
					}
					time.Sleep(poll)
					if first {
						record(&r.polled)
					}
				}
			})
		}

		synctest.Wait()
		worker.Go(func() { _ = p.workers[0].run(ctx) })
		sessions.Wait()
		stop()
		worker.Wait()
	})
	if t.Failed() {
		t.FailNow()
	}
	return r
}

// newIdlePool returns a pool with one worker, which is not running yet.
func newIdlePool(t *testing.T, network *memnet.Network) *Pool {
	const address = "10.0.0.1:5432"
	must := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}

	server := pgfake.New(pgfake.Config{})
	listener, err := network.Listen("tcp", address)
	must(err)
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) })
	t.Cleanup(func() { server.Close(); serving.Wait() })

	db, err := postgres.ParseDatabase("postgres://relay@"+address+"/app?sslmode=disable", network.From("10.0.0.9"))
	must(err)
	kafka, err := env.ParseAsWithOptions[sink.Config](env.Options{Environment: map[string]string{"KAFKA_BROKERS": "127.0.0.1:9092"}})
	must(err)
	p, err := New(Options{Workers: 1, Database: db, Kafka: kafka, KafkaOpts: []kgo.Opt{kgo.Dialer(network.From("10.0.0.9"))},
		Registry: prometheus.NewRegistry(), Cycles: prometheus.NewHistogram(prometheus.HistogramOpts{Name: "cycles"}), Log: slog.New(slog.DiscardHandler)})
	must(err)
	t.Cleanup(p.closeProducers)
	return p
}

func TestStartedTableIsPolledWhileOthersStart(t *testing.T) {
	const start, poll = 20 * time.Millisecond, time.Millisecond
	r := restartWorker(t, start, poll, false)
	for i, at := range r.polled {
		if wait := at - r.started[i]; wait != poll {
			t.Fatalf("table %d finished its first poll %v after its start, want %v", i, wait, poll)
		}
	}
}

func TestPollsNeverStarveAStart(t *testing.T) {
	for name, turn := range map[string]struct{ start, poll time.Duration }{
		"short polls": {20 * time.Millisecond, time.Millisecond},
		"slow polls":  {20 * time.Millisecond, 200 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			r := restartWorker(t, turn.start, turn.poll, true)
			if last, limit := slices.Max(r.started), 2*restartedTables*turn.start+turn.poll; last > limit {
				t.Errorf("the last table started after %v, want at most %v: half of the worker's time", last, limit)
			}
		})
	}
}

// If polls and starts merely took turns, a table would wait for one start for each busy table that precedes it in the queue.
func TestStartsNeverStarveAPoll(t *testing.T) {
	const start, poll = 20 * time.Millisecond, time.Millisecond
	r := restartWorker(t, start, poll, true)
	for i, at := range r.polled {
		if wait, limit := at-r.started[i], 2*restartedTables*poll+start; wait > limit {
			t.Fatalf("table %d finished its first poll %v after its start, want at most %v: half of the worker's time", i, wait, limit)
		}
	}
}
