// Package pool lets the polling relays of many tables share a few PostgreSQL connections and Kafka
// producers. Users may not rely on this package.
//
// Each table belongs to a worker, which has one connection and one producer. A table runs an ordinary
// polling session, whose advisory lock stays on the worker's connection. It may use the connection, and
// pass records to the producer, only during its turn.
//
// A turn never waits: it ends before the session sleeps or waits for Kafka, and a statement that meets
// a lock fails at once. The table's records stay in the producer, in a lane of their own, and the table
// reads no more until they are answered. It therefore keeps its order without delaying the others.
//
// One temporary replication slot tells the tables when they have new rows. The tables remain the
// queue, so losing that slot costs only latency.
package pool

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"walrelay/delivery"
	"walrelay/internal/panics"
	"walrelay/internal/size"
	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/sink"
)

// DefaultWorkers is the default of RELAY_POOL_WORKERS.
const DefaultWorkers = 4

const (
	probeInterval = 2 * time.Second
	probeTimeout  = 5 * time.Second

	// unableAfter is how long a pool must fail to reach a server before other replicas take its
	// tables. It is longer than Kafka takes by default to fence a failed broker.
	unableAfter = 15 * time.Second
)

// Options configure a pool.
type Options struct {
	Workers   int // 0 selects DefaultWorkers
	Database  *pgx.ConnConfig
	Queries   *postgres.Pool // lends connections for monitoring the slot
	Kafka     sink.Config
	KafkaOpts []kgo.Opt
	Registry  prometheus.Registerer
	Cycles    prometheus.Histogram // for delivery.Hosting.Cycles; New registers it
	Log       *slog.Logger

	Slot           bool // tables are woken from the WAL
	MaxRetainedWAL size.Bytes
}

// Pool runs the workers and the slot. Its methods are safe for concurrent use.
type Pool struct {
	options Options
	workers []*worker
	stopped chan struct{}
	able    atomic.Bool
	failure atomic.Pointer[error]             // why the pool has become unable to publish, or nil
	late    atomic.Bool                       // the slot lags, or its position is unknown
	covered atomic.Pointer[map[uint32]string] // the publications that the slot reads, by table; nil without a slot

	// Copying serialises the copies to the dead-letter topic, each of which needs a Kafka client.
	// It is a semaphore, so that a table can stop while it waits.
	Copying chan struct{}

	mu struct {
		sync.RWMutex
		tables map[uint32]*Table
		added  time.Time
	}
}

// New creates the producers and registers their metrics. It opens no connection.
func New(o Options) (*Pool, error) {
	p := &Pool{options: o, stopped: make(chan struct{}), Copying: make(chan struct{}, 1)}
	p.mu.tables = make(map[uint32]*Table)

	for i := 1; i <= cmp.Or(o.Workers, DefaultWorkers); i++ {
		w := newWorker(p, o.Log.With("worker", i))
		labelled := prometheus.WrapRegistererWith(prometheus.Labels{"worker": strconv.Itoa(i)}, o.Registry)
		var err error
		w.kafka, err = sink.NewShared(o.Kafka, labelled, w.log, w.cluster.AddTo(o.KafkaOpts)...)
		if err != nil {
			p.closeProducers()
			return nil, err
		}

		w.kafka.RequireLease(w.leaseValid)
		p.workers = append(p.workers, w)
	}

	o.Registry.MustRegister(o.Cycles, prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "walrelay_pool_tables_woken", Help: "Pooled tables that the temporary slot wakes. The others wait for NOTIFY or for their next poll."},
		func() float64 { return float64(len(p.coverage())) * delivery.Bit(!p.late.Load()) }))
	return p, nil
}

// Run serves the tables until ctx is cancelled, which must be after their relays have stopped. After
// an error that retrying cannot fix, it closes Stopped, and returns once no table has a turn.
func (p *Pool) Run(ctx context.Context) error {
	defer p.closeProducers()

	group, ctx := errgroup.WithContext(ctx)
	context.AfterFunc(ctx, func() { close(p.stopped) })

	for _, w := range p.workers {
		group.Go(func() error { return w.kafka.Run(ctx) })
		group.Go(func() error { return panics.Guard(ctx, w.run) })
	}

	group.Go(func() error { return panics.Guard(ctx, p.monitor) })
	if p.options.Slot {
		group.Go(func() error { return panics.Guard(ctx, p.runSlot) })
	}

	return group.Wait()
}

// Stopped is closed when the pool grants no more turns.
func (p *Pool) Stopped() <-chan struct{} { return p.stopped }

// closeProducers does not flush, because every table has awaited or abandoned its records.
func (p *Pool) closeProducers() {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	for _, w := range p.workers {
		w.kafka.Close(ctx)
	}
}

// Add gives a table to the worker that has the fewest. The slot uses the table's publication if it exists.
func (p *Pool) Add(oid uint32, publication string) *Table {
	p.mu.Lock()
	defer p.mu.Unlock()

	w := slices.MinFunc(p.workers, func(a, b *worker) int { return int(a.tables.Load() - b.tables.Load()) })
	t := &Table{worker: w, lane: w.kafka.NewLane(), oid: oid, publication: publication, granted: make(chan *connection, 1), signal: make(chan struct{}, 1)}
	p.mu.tables[oid] = t
	p.mu.added = time.Now()
	w.add(t)
	return t
}

// Remove removes a table whose relay has stopped.
func (p *Pool) Remove(t *Table) {
	p.mu.Lock()
	defer p.mu.Unlock()

	delete(p.mu.tables, t.oid)
	t.worker.remove(t)
	t.lane.Close()
}

// Len returns the number of tables.
func (p *Pool) Len() int {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return len(p.mu.tables)
}

// table returns nil if the pool has no table with this OID.
func (p *Pool) table(oid uint32) *Table {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return p.mu.tables[oid]
}

// tables returns all tables, and when the last was added.
func (p *Pool) tables() ([]*Table, time.Time) {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return slices.Collect(maps.Values(p.mu.tables)), p.mu.added
}

// CanPublish reports whether this pool should be given tables, or keep them: it has reached every
// broker and PostgreSQL, and has not failed to do so for long.
func (p *Pool) CanPublish() bool { return p.able.Load() }

// monitor maintains the result of CanPublish. It contacts no server while all workers are healthy.
func (p *Pool) monitor(ctx context.Context) error {
	for healthyAt := time.Now(); ctx.Err() == nil; _ = timing.Sleep(ctx, probeInterval) {
		suspect := !p.able.Load() || slices.ContainsFunc(p.workers, (*worker).suspect)
		var err error
		if suspect {
			err = p.probe(ctx)
		}

		if err == nil {
			healthyAt = time.Now()
			p.able.Store(true)
			p.failure.Store(nil)
		} else if time.Since(healthyAt) >= unableAfter {
			p.able.Store(false)
			p.failure.Store(&err)
		}
	}
	return nil
}

func (p *Pool) probe(ctx context.Context) error {
	ctx, done := context.WithTimeout(ctx, probeTimeout)
	defer done()

	errs := []error{p.workers[0].kafka.CheckBrokers(ctx)}
	for _, w := range p.workers {
		if w.kafka.Reachable() != nil {
			w.kafka.Probe(ctx) // an idle producer does not notice the end of an outage
		}
		errs = append(errs, w.err())
	}
	return errors.Join(errs...)
}
