// Package supervisor keeps the relays of one process running: one for each pipeline, shard and discovered
// table. Users may not rely on it.
//
// It divides the relays among replicas. An error that would make a single relay exit restarts only that relay.
package supervisor

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"walrelay/config"
	"walrelay/internal/size"
	"walrelay/postgres/leader"
	"walrelay/sink"
)

// claimTimeout bounds how long an unresponsive database delays the start of the other pipelines.
const claimTimeout = 3 * time.Second

// Group supervises the pipelines of a process. It is a prometheus.Gatherer of their metrics.
type Group struct {
	log       *slog.Logger
	selection string
	created   time.Time
	replica   leader.Replica
	databases map[config.Database]*database
	watchers  []*watcher
	limiter   MemoryLimiter

	// Each relay sizes its buffers for memory/shares.
	memory size.Bytes
	shares int

	aborted context.Context
	abort   context.CancelFunc
	running sync.WaitGroup
	mu      struct {
		sync.Mutex
		pipelines []*Pipeline // sorted by name and shard
		usage     config.Usage
		claims    config.Claims
		errs      []error // the result of Run
	}
}

// A MemoryLimiter adjusts the memory limit of the process to its relays and their topics.
type MemoryLimiter interface {
	Resize(config.Usage)
	sink.TopicCounter
}

// NewGroup creates the relays of the selected pipelines. It opens no connection. limiter may be nil.
func NewGroup(all []config.Pipeline, selection string, log *slog.Logger, limiter MemoryLimiter) (*Group, error) {
	g := &Group{log: log, limiter: limiter, selection: selection, created: time.Now(), replica: leader.NewReplica(), databases: map[config.Database]*database{}}
	g.mu.claims = config.Claims{}
	g.aborted, g.abort = context.WithCancel(context.Background())
	all = config.Relays(selected(all, selection))
	g.memory, g.shares = config.MemoryShares(all)

	for _, settings := range all {
		if err := g.addConfigured(settings); err != nil {
			g.discard()
			return nil, err
		}
	}

	return g, nil
}

// addConfigured adds a pipeline, or a watcher if the settings discover their tables.
func (g *Group) addConfigured(settings config.Pipeline) error {
	db, err := g.database(settings.Config)
	if err != nil {
		return err
	}
	if settings.Discovers() {
		g.watchers = append(g.watchers, g.newWatcher(settings, db))
		return nil
	}
	return g.add(g.newPipeline(settings, db, g.log))
}

// add adds a pipeline and creates its first relay.
func (g *Group) add(p *Pipeline) error {
	if err := p.newInstance(); err != nil {
		return p.Settings.Wrap(err)
	}

	g.mu.Lock()
	defer g.mu.Unlock()

	at, _ := slices.BinarySearchFunc(g.mu.pipelines, p, compare)
	g.mu.pipelines = slices.Insert(g.mu.pipelines, at, p)
	g.countLocked(p, 1)
	return nil
}

// countLocked adds p to the usage, or removes it if n is -1.
func (g *Group) countLocked(p *Pipeline, n int) {
	g.mu.usage = g.mu.usage.Add(p.Settings, n)
	if g.limiter != nil {
		g.limiter.Resize(g.mu.usage)
	}
}

func (g *Group) usage() config.Usage {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.usage
}

// start supervises p until ctx is cancelled. remove stops it earlier, and waits for that.
func (g *Group) start(ctx context.Context, p *Pipeline) (remove func()) {
	own, cancel := context.WithCancel(ctx)
	stopped := make(chan struct{})
	if p.pool != nil {
		p.pool.users.Add(1)
	}

	g.running.Go(func() {
		defer close(stopped)

		if p.pool != nil {
			defer p.pool.leave(p.pooled)
		}

		err := p.supervise(own)
		g.mu.Lock()
		defer g.mu.Unlock()

		if removed := own.Err() != nil && ctx.Err() == nil; !removed {
			g.mu.errs = append(g.mu.errs, p.Settings.Wrap(err))
		}
	})

	return func() {
		cancel()
		<-stopped
		g.mu.Lock()
		defer g.mu.Unlock()
		g.mu.pipelines = slices.DeleteFunc(g.mu.pipelines, func(other *Pipeline) bool { return other == p })
		g.mu.claims.Remove(p.Settings)
		g.countLocked(p, -1)
	}
}

// relays returns the pipelines that have a relay.
func (g *Group) relays() []*Pipeline {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Clone(g.mu.pipelines)
}

// discard releases the relays of a group that will not run.
func (g *Group) discard() {
	for _, p := range g.relays() {
		p.discard()
	}
}

// Run runs the pipelines until ctx is cancelled, and returns the errors of those that were failed
// at that time or did not shut down cleanly. If reachable pipelines share a table or slot, it
// starts none and returns config.Problems.
func (g *Group) Run(ctx context.Context) error {
	for _, db := range g.databases {
		defer db.queries.CloseIdle()
	}

	if conflicts := g.claimAll(ctx); len(conflicts) > 0 {
		g.discard()
		return conflicts
	}

	for _, p := range g.relays() {
		g.start(ctx, p)
	}

	for _, w := range g.watchers {
		g.running.Go(func() { w.run(ctx) })
	}

	for _, db := range g.databases {
		g.running.Go(func() { g.coordinate(ctx, db) })
		g.running.Go(func() { db.retention.Probe(ctx) })
	}

	g.running.Wait()
	return errors.Join(g.mu.errs...)
}

// Abort ends a graceful shutdown immediately.
func (g *Group) Abort() { g.abort() }

// Pipelines returns the current pipelines. It includes an entry for each OUTBOX_TABLES setting that
// has a problem or has not been resolved yet.
func (g *Group) Pipelines() (all []*Pipeline) {
	for _, w := range g.watchers {
		if !closed(w.scanned) || w.health.failure.Load() != nil {
			all = append(all, w.health)
		}
	}
	return append(all, g.relays()...)
}

// Ready is the readiness of all pipelines.
func (g *Group) Ready() error { return Ready(g.Pipelines()) }

// Ready returns nil if the pipelines are ready, and otherwise a line for each that is not.
func Ready(all []*Pipeline) error {
	var errs []error
	for _, p := range all {
		errs = append(errs, p.Settings.Wrap(p.Ready()))
	}
	return errors.Join(errs...)
}

// Gather implements prometheus.Gatherer.
func (g *Group) Gather() ([]*dto.MetricFamily, error) {
	var all prometheus.Gatherers
	for _, p := range g.relays() {
		all = append(all, p.current.Load().registry)
	}

	for _, w := range g.watchers {
		all = append(all, w.health.current.Load().registry)
		if p := w.pool.Load(); p != nil {
			all = append(all, p.registry)
		}
	}
	return all.Gather()
}

func closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
