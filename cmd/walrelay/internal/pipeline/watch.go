package pipeline

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/cmd/walrelay/internal/discovery"
	"walrelay/internal/app/config"
	"walrelay/internal/conn/postgres"
)

// The delay after a scan is scanCostFactor times its duration, within these bounds.
const (
	scanInterval    = 2 * time.Second
	maxScanInterval = 6 * time.Second
	scanCostFactor  = 50
)

// watcher keeps a pipeline running for each table of one OUTBOX_TABLES setting.
type watcher struct {
	template config.Pipeline
	scanner  *discovery.Scanner
	earlier  []*watcher // these have priority in the slot budget
	health   *Pipeline  // has no relay; it reports the problems of discovery
	catalog  atomic.Pointer[discovery.Catalog]
	pool     atomic.Pointer[tablePool] // nil until a table needs it
	scanned  chan struct{}             // closed after the first attempt

	// Only run uses these.
	running  map[string]tablePipeline // by name
	warned   []string
	scanTook time.Duration
	poolErr  error     // why the last pool stopped
	poolDue  time.Time // when another may start
}

// tablePipeline is a running pipeline and the entry from which it was configured.
type tablePipeline struct {
	entry    discovery.Entry
	pipeline *Pipeline
	stop     func()
}

func (g *Group) newWatcher(template config.Pipeline, db *database) *watcher {
	shown := template
	shown.Config.Outbox.Table = strings.Join(template.Config.Pipelines.Tables, ",")
	shown.Name = template.TablePipeline("OUTBOX_TABLES")
	health := g.newPipeline(shown, db)
	registry, _ := health.newRegistry()
	health.current.Store(&instance{registry: registry})
	return &watcher{template: template, scanner: discovery.NewScanner(template), earlier: g.watchers, health: health,
		scanned: make(chan struct{}), running: map[string]tablePipeline{}}
}

// run scans until ctx is cancelled. If a scan fails, the running pipelines continue.
func (w *watcher) run(ctx context.Context) {
	patience, done := context.WithTimeout(ctx, claimTimeout)
	defer done()
	for _, other := range w.earlier {
		select {
		case <-other.scanned:
		case <-patience.Done():
		}
	}
	defer w.stopPool()
	for first := true; ctx.Err() == nil; first = false {
		if err := w.reconcile(ctx); err == nil {
			w.health.failure.Store(nil)
		} else if ctx.Err() == nil {
			w.health.fail(err)
		}
		if first {
			close(w.scanned)
		}
		_ = postgres.Sleep(ctx, min(max(scanInterval, scanCostFactor*w.scanTook), maxScanInterval))
	}
}

func (w *watcher) reconcile(ctx context.Context) error {
	var catalog *discovery.Catalog
	err := w.health.db.queries.With(ctx, func(conn *pgx.Conn) (err error) {
		began := time.Now()
		catalog, err = w.scanner.Scan(ctx, conn)
		w.scanTook = time.Since(began)
		if err != nil {
			return err
		}
		if err := catalog.RecordOwners(ctx, conn); err != nil {
			w.health.log.Debug("cannot record the owner of a publication", "error", err) // another replica may be faster
		}
		return catalog.CleanUp(ctx, conn, w.health.log)
	})
	if catalog == nil {
		return err
	}
	w.catalog.Store(catalog)
	var earlier []*discovery.Catalog
	for _, other := range w.earlier {
		earlier = append(earlier, other.catalog.Load())
	}
	plan := catalog.Plan(earlier)
	for _, text := range plan.Warnings {
		if !slices.Contains(w.warned, text) {
			w.health.log.Warn(text)
		}
	}
	w.warned = plan.Warnings
	w.stopOutdated(plan.Entries)
	w.removeFailedPool()
	return errors.Join(append(plan.Problems, err, w.startNew(ctx, plan.Entries))...)
}

// stopOutdated stops the pipelines whose table is gone or needs different settings.
func (w *watcher) stopOutdated(entries []discovery.Entry) {
	var stopping sync.WaitGroup
	byOID := make(map[uint32]discovery.Entry, len(entries))
	for _, e := range entries {
		byOID[e.Table.OID] = e
	}
	for name, p := range w.running {
		if e, exists := byOID[p.entry.Table.OID]; !p.serves(e) {
			w.health.group.log.Info("stopping: the table was dropped, renamed or reconfigured", "pipeline", name)
			if !exists {
				p.pipeline.reportRemoval()
			}
			stopping.Go(p.stop)
			delete(w.running, name)
		}
	}
	stopping.Wait()
}

// serves reports whether p can continue for e. A pipeline that started before its privileges or
// state table existed is restarted when they do, instead of waiting for its backoff.
func (p tablePipeline) serves(e discovery.Entry) bool {
	was, is := p.entry.Table, e.Table
	same := was.OID == is.OID && was.Name == is.Name && was.Slot == is.Slot
	return same && !e.OverBudget && (p.entry.PollingReason == "") == (e.PollingReason == "") && (was.Prepared || !is.Prepared)
}

func (w *watcher) startNew(ctx context.Context, entries []discovery.Entry) error {
	g := w.health.group
	var errs []error
	for _, e := range entries {
		name := w.template.TablePipeline(e.Table.Name.String())
		if _, running := w.running[name]; running || e.Waits() || e.OverBudget || !config.Selects(g.selection, name) || ctx.Err() != nil {
			continue
		}
		settings, err := e.Pipeline(w.template)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		if err := w.template.CheckCapacity(g.usage().Add(settings, 1)); err != nil {
			return errors.Join(append(errs, fmt.Errorf("%s and newer tables are not published: %w", e.Table.Name, err))...)
		}
		p := g.newPipeline(settings, w.health.db)
		if settings.Pooled() {
			p.pool, err = w.ensurePool()
			if err != nil {
				return errors.Join(append(errs, err)...)
			}
			p.pooled = p.pool.Add(e.Table.OID, e.Table.Publication)
		}
		if err := g.add(p); err != nil {
			errs = append(errs, err)
			if p.pool != nil {
				p.pool.Remove(p.pooled)
			}
			continue
		}
		p.log.Info("table discovered", "table", e.Table.Name.String(), "mode", settings.Config.Relay.Mode)
		w.running[name] = tablePipeline{e, p, g.start(ctx, p)}
	}
	return errors.Join(errs...)
}
