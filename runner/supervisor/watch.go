package supervisor

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/config"
	"walrelay/internal/logonce"
	"walrelay/internal/timing"
	"walrelay/runner/discovery"
)

// The delay after a scan is scanCostFactor times its duration, within these bounds.
const (
	scanInterval    = 2 * time.Second
	maxScanInterval = 6 * time.Second
	scanCostFactor  = 50
)

// scanLifetime is how long a replica remains a candidate while its scans fail. It does not know the
// new tables, so nobody would publish those that the hash assigns to it.
const scanLifetime = 5 * maxScanInterval

// scan is the outcome of a watcher's last successful scan.
type scan struct {
	at      time.Time // zero if there was none
	skipped []uint32  // the tables for which it could not start a pipeline
}

// watcher keeps a pipeline running for each table of one OUTBOX_TABLES setting.
type watcher struct {
	template config.Pipeline
	scanner  *discovery.Scanner
	earlier  []*watcher   // these have priority in the slot budget
	health   *Pipeline    // has no relay; it reports the problems of discovery
	tableLog *slog.Logger // the tables share their settings, and therefore one scope of logonce
	catalog  atomic.Pointer[discovery.Catalog]
	pool     atomic.Pointer[tablePool] // nil until a table needs it
	scanned  chan struct{}             // closed after the first attempt
	lastScan scan                      // Group.mu guards it

	// Only run uses these.
	running  map[string]tablePipeline // by name
	stopping []tablePipeline          // their tables and names are not free yet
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
	stopped  chan struct{} // set when it joins watcher.stopping
}

func (g *Group) newWatcher(template config.Pipeline, db *database) *watcher {
	shown := template
	shown.Config.Outbox.Table = strings.Join(template.Config.Pipelines.Tables, ",")
	shown.Name = template.TablePipeline("OUTBOX_TABLES")

	health := g.newPipeline(shown, db, g.log)
	registry, _ := health.newRegistry()
	health.current.Store(&instance{registry: registry})
	return &watcher{template: template, scanner: discovery.NewScanner(template), earlier: g.watchers, health: health,
		tableLog: logonce.Scope(g.log), scanned: make(chan struct{}), running: map[string]tablePipeline{}}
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
		_ = timing.Sleep(ctx, min(max(scanInterval, scanCostFactor*w.scanTook), maxScanInterval))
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

	startErr := w.startNew(ctx, plan.Entries)
	w.recordScan(plan.Entries)
	return errors.Join(append(plan.Problems, err, startErr)...)
}

func (w *watcher) recordScan(entries []discovery.Entry) {
	g := w.health.group
	s := scan{at: time.Now()}
	for _, e := range entries {
		if w.lacksPipeline(e) {
			s.skipped = append(s.skipped, e.Table.OID)
		}
	}

	g.mu.Lock()
	defer g.mu.Unlock()

	w.lastScan = s
}

// lacksPipeline reports whether the table of e should have a pipeline now, and has none.
func (w *watcher) lacksPipeline(e discovery.Entry) bool {
	name := w.template.TablePipeline(e.Table.Name.String())
	_, running := w.running[name]
	return !running && !w.isStopping(e) && !e.Waits() && config.Selects(w.health.group.selection, name)
}

// stopOutdated stops the pipelines whose table is gone or needs different settings. A pipeline
// that waits for Kafka finishes in the background, so that it does not delay the next scans.
func (w *watcher) stopOutdated(entries []discovery.Entry) {
	patience, done := context.WithTimeout(context.Background(), scanInterval)
	defer done()

	earlier := len(w.stopping)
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
			p.stopped = make(chan struct{})
			w.health.group.running.Go(func() { p.stop(); close(p.stopped) })
			w.stopping = append(w.stopping, p)
			delete(w.running, name)
		}
	}

	for _, p := range w.stopping[earlier:] {
		select {
		case <-p.stopped:
		case <-patience.Done():
			_, exists := byOID[p.entry.Table.OID]
			if r := p.pipeline.current.Load().relay; p.pipeline.pool != nil && (!exists || !r.ReachesKafka()) {
				r.Abort()
			}
		}
	}

	w.stopping = slices.DeleteFunc(w.stopping, func(p tablePipeline) bool { return closed(p.stopped) })
}

// isStopping reports whether a pipeline that has not stopped yet has the table or the name of e.
func (w *watcher) isStopping(e discovery.Entry) bool {
	return slices.ContainsFunc(w.stopping, func(p tablePipeline) bool {
		return p.entry.Table.OID == e.Table.OID || p.entry.Table.Name == e.Table.Name
	})
}

// serves reports whether p can continue for e. A pipeline that started before its privileges or
// state table existed is restarted when they do, instead of waiting for its backoff.
func (p tablePipeline) serves(e discovery.Entry) bool {
	was := p.entry.Table
	is := e.Table
	same := was.OID == is.OID && was.Name == is.Name && was.Slot == is.Slot
	return same && !e.OverBudget && (p.entry.PollingReason == "") == (e.PollingReason == "") && (was.Prepared || !is.Prepared)
}

func (w *watcher) startNew(ctx context.Context, entries []discovery.Entry) error {
	g := w.health.group
	var errs []error
	for _, e := range entries {
		if !w.lacksPipeline(e) || e.OverBudget || ctx.Err() != nil {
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

		p := g.newPipeline(settings, w.health.db, w.tableLog)
		if settings.Pooled() {
			p.pool, err = w.ensurePool()
			if err != nil {
				return errors.Join(append(errs, err)...)
			}
			p.pooled = p.pool.Add(e.Table.OID, e.Table.Publication)
			p.unit = p.pool.division.objection(e.Table.OID)
		}

		if err := g.add(p); err != nil {
			errs = append(errs, err)
			if p.pool != nil {
				p.pool.Remove(p.pooled)
			}
			continue
		}

		p.log.Info("table discovered", "table", e.Table.Name.String(), "mode", settings.Config.Relay.Mode)
		w.running[w.template.TablePipeline(e.Table.Name.String())] = tablePipeline{entry: e, pipeline: p, stop: g.start(ctx, p)}
	}
	return errors.Join(errs...)
}
