package simulation

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/checkpoint"
	"walrelay/polling"
	"walrelay/polling/pool"
	"walrelay/postgres"
	"walrelay/postgres/setup"
	"walrelay/postgres/shard"
	"walrelay/relay"
	"walrelay/relay/control"
)

// Pooling is whether a process that qualifies runs its table in a pool, as with OUTBOX_TABLES.
type Pooling string

const (
	NoPool     Pooling = ""
	PolledPool Pooling = "pooled"
	WokenPool  Pooling = "pooled with a temporary slot"
	SomePools  Pooling = "pooling is drawn at each start"
)

// pooling returns NoPool, PolledPool or WokenPool for the nth process.
func (s Setup) pooling(seed uint64, n int) Pooling {
	switch {
	case s.mode(seed, n) != relay.Polling || s.Exact || s.After == checkpoint.Keep || s.Shards > 1:
		return NoPool
	case s.Pool == SomePools:
		rng := rand.New(rand.NewPCG(seed, 0x706f6f6c<<32|uint64(n)))
		return [...]Pooling{NoPool, PolledPool, WokenPool, WokenPool}[rng.IntN(4)]
	}
	return s.Pool
}

// tablePool is the pool of one process. pgfake has one outbox, so the other tables of its worker are
// a neighbour that only takes turns, and Setup.Tenants.
type tablePool struct {
	*pool.Pool
	queries, retention *postgres.Pool
	outbox, neighbour  *pool.Table
	tenants            []*tenant
	lastTurn           atomic.Pointer[time.Time] // of the neighbour
}

// joinPool creates the process's pool, and returns the outbox's place in it.
func (p *process) joinPool(o relay.Options, how Pooling) (control.Options, error) {
	outbox, err := setup.Outbox(setup.Settings{Database: o.Database, Outbox: o.Outbox, AfterPublish: o.Relay.AfterPublish, Dial: o.Dial})
	if err != nil {
		return control.Options{}, err
	}

	t := &tablePool{queries: postgres.NewPool(outbox.Database, 2), retention: postgres.NewPool(outbox.Database, 1)}
	o.Registry = prometheus.NewRegistry()
	o.Internal.Queries = t.queries
	if how == WokenPool {
		o.Relay.Mode = relay.Auto
	}

	o.Internal.Workers = pool.DefaultWorkers
	if p.w.plan.Setup.Tenants > 0 {
		o.Internal.Workers = 1
	}

	t.Pool, err = relay.Admin(o).NewPool()
	if err != nil {
		return control.Options{}, err
	}

	t.outbox = t.Add(tableOID, o.Replication.Publication)
	var placeholders []*pool.Table // they fill the other workers
	for i := range uint32(o.Internal.Workers - 1) {
		placeholders = append(placeholders, t.Add(1+i, ""))
	}

	t.neighbour = t.Add(pool.DefaultWorkers, "")
	for _, other := range placeholders {
		t.Remove(other)
	}

	for i := range p.w.plan.Setup.Tenants {
		t.tenants = append(t.tenants, p.newTenant(t.Pool, i))
	}

	p.pool = t
	p.w.mu.Lock()
	p.w.counts.Pooled++
	p.w.mu.Unlock()
	assigned := make(chan struct{})
	close(assigned) // as if no replica were a candidate: the advisory lock decides
	return control.Options{Assigned: assigned, Queries: t.queries, Retention: t.retention, TableOID: tableOID, Pooled: t.outbox}, nil
}

// runPooled runs the relay and its pool as the command does: the pool outlives the relay, and its
// failure aborts the relay.
func (p *process) runPooled(ctx context.Context) error {
	defer p.pool.queries.CloseIdle()
	defer p.pool.retention.CloseIdle()
	ctx, stopRelay := context.WithCancel(ctx)
	defer stopRelay()

	poolCtx, stopPool := context.WithCancel(context.Background())
	defer stopPool()
	var running sync.WaitGroup
	var failure error
	running.Go(func() { failure = p.pool.Run(poolCtx) })
	running.Go(func() { p.takeTurns(poolCtx) })

	running.Go(func() {
		<-p.pool.Stopped()
		p.relay.Abort()
		stopRelay()
	})

	var tenants sync.WaitGroup
	for _, t := range p.pool.tenants {
		tenants.Go(func() { t.run(ctx) })
	}

	err := p.relay.Run(ctx)
	stopRelay()
	tenants.Wait()
	stopPool()
	running.Wait()
	if failure != nil {
		return failure
	}
	return err
}

// maxTurnPause is the longest time between two requests of the neighbour for a turn.
const maxTurnPause = 2 * time.Second

// takeTurns runs the neighbour until the pool stops. Each turn checks what the outbox has left behind.
func (p *process) takeTurns(ctx context.Context) {
	t := p.pool.neighbour
	rng := rand.New(rand.NewPCG(p.w.plan.Seed, uint64(p.n)))
	var stoppedAt time.Time // when the last turn found the outbox reported as stopped and drained, but with its lock
	for ctx.Err() == nil {
		conn, err := t.Open(ctx, polling.HostedSession{})
		for err == nil {
			select {
			case <-p.pool.Stopped():
				t.Close()
				return
			default:
			}

			p.pool.lastTurn.Store(new(time.Now()))
			holder := p.w.lockHolder()
			status := p.relay.Status()
			holds := holder != nil && holder.PID() == conn.PgConn().PID()
			switch {
			case holds && p.w.pg.LockCount(lockKey(shard.ID{})) > 1:
				p.w.violate(NothingRuns, "relay %d has taken the advisory lock that its previous session did not release", p.n)
			case !holds, status.Phase != string(polling.PhaseStopped), p.pool.outbox.Records().Outstanding() > 0:
				stoppedAt = time.Time{}
			case stoppedAt.IsZero() || status.Since.After(stoppedAt):
				stoppedAt = time.Now()
			case time.Since(stoppedAt) > time.Second:
				p.w.violate(NothingRuns, "relay %d holds the advisory lock between two sessions", p.n)
			}
			sleep(ctx, time.Duration(rng.IntN(20))*time.Millisecond)
			err = t.Wait(ctx, time.Duration(rng.Int64N(int64(maxTurnPause))))
		}
		t.Close()
		sleep(ctx, 100*time.Millisecond)
	}
}
