package supervisor

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/internal/panics"
	"walrelay/polling/pool"
	"walrelay/postgres/leader"
	"walrelay/relay"
)

// tablePool is the running pool of one OUTBOX_TABLES setting.
type tablePool struct {
	*pool.Pool
	registry *prometheus.Registry
	users    sync.WaitGroup // the pipelines that run in it
	cancel   context.CancelFunc
	result   chan error
	division division
}

// ensurePool returns the watcher's pool, and starts it if necessary.
func (w *watcher) ensurePool() (*tablePool, error) {
	if p := w.pool.Load(); p != nil {
		return p, nil
	}

	if time.Now().Before(w.poolDue) {
		return nil, w.poolErr
	}

	g := w.health.group
	p := &tablePool{registry: prometheus.NewRegistry(), result: make(chan error, 1)}
	p.division = division{unit: leader.NewUnit(fmt.Sprintf("pool %q %q", w.template.Config.Pipelines.Tables, g.selection), 0, 0), candidateAt: time.Now()}
	o := w.template.RelayOptions()
	o.Log = w.health.log
	o.Relay.MemoryLimit = g.memory
	o.Internal.MemoryShares = g.shares
	o.Kafka.TopicCounter = g.limiter
	o.Registry = prometheus.WrapRegistererWith(w.health.labels(), p.registry)
	o.Internal.Queries = w.health.db.queries
	o.Internal.Workers = w.template.Config.Pipelines.PoolWorkers

	var err error
	p.Pool, err = relay.Admin(o).NewPool()
	if err != nil {
		return nil, err
	}

	ctx := panics.WithHandler(context.Background(), func(err error, stack []byte) {
		w.health.log.Error("the pool panicked", "error", err, "stack", string(stack))
	})
	ctx, p.cancel = context.WithCancel(ctx)
	go func() { p.result <- p.Run(ctx) }()
	w.pool.Store(p)
	return p, nil
}

func (p *tablePool) leave(t *pool.Table) {
	p.Remove(t)
	p.users.Done()
}

// stopPool waits until the pooled pipelines have stopped, and then stops their pool.
func (w *watcher) stopPool() {
	if p := w.pool.Load(); p != nil {
		p.users.Wait()
		w.pool.Store(nil)
		p.cancel()
		w.poolErr = fmt.Errorf("the pooled tables are not published: %w", <-p.result)
		w.poolDue = time.Now().Add(maxRestartDelay)
	}
}

// removeFailedPool stops the pipelines of a pool that has failed. A later scan starts them again.
func (w *watcher) removeFailedPool() {
	p := w.pool.Load()
	if p == nil || !closed(p.Stopped()) {
		return
	}

	var stopping sync.WaitGroup
	for name, t := range w.running {
		if t.pipeline.pool == p {
			t.pipeline.current.Load().relay.Abort()
			stopping.Go(t.stop)
			delete(w.running, name)
		}
	}

	stopping.Wait()
	w.stopPool()
}
