package soak

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/localdev"
	"walrelay/internal/timing"
	"walrelay/test/harness"
)

const (
	pageSamplePeriod = 20 * time.Second

	// Pages per event keep growing if the last third of a run exceeds both of the others by these factors.
	// Indexes gain a level now and then, and faults cause some rereading.
	growthSinceFirst  = 1.5
	growthSinceMiddle = 1.1

	minPageIntervals = 6
)

// These queries count the buffers that the relays have accessed in the current database, in total and by statement.
const (
	relayStatements = ` FROM pg_stat_statements, LATERAL (SELECT shared_blks_hit + shared_blks_read) b (pages)
		WHERE userid = '` + relayRole + `'::regrole AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database())`
	pagesSQL      = `SELECT coalesce(sum(pages), 0)::bigint` + relayStatements
	statementsSQL = `SELECT format('%s pages, %s calls: %s', pages, calls, left(regexp_replace(query, '\s+', ' ', 'g'), 100))` +
		relayStatements + ` ORDER BY pages DESC LIMIT 10`
)

// pageSample holds the totals of a pipeline since the start of the run.
type pageSample struct{ pages, events int }

// createSnapshotPipelines sets up a streaming and a polling pipeline on a server of their own, because
// no snapshot would survive the failovers of the Patroni cluster.
func (s *soak) createSnapshotPipelines() {
	server, err := harness.StartPostgres(s.t.Context(), localdev.Options{Binaries: s.postgres, NoSync: true,
		Settings: map[string]string{"shared_preload_libraries": "pg_stat_statements"}})
	s.must(err)
	log := server.LogPath()
	s.serverLogs = append(s.serverLogs, &serverLog{path: log, errors: postgresError})
	s.t.Cleanup(func() {
		text, err := os.ReadFile(log)
		s.save("old_snapshot.log", text)
		s.must(errors.Join(err, server.Close()))
	})

	for _, mode := range []string{"wal", "polling"} {
		p := s.createPipeline(server.URL("postgres"), "old_snapshot_"+mode, "at-least-once", "RELAY_MODE="+mode)
		p.db.Exec(s.t, "CREATE EXTENSION pg_stat_statements; "+harness.RequirePasswordSQL(relayRole))
		s.underSnapshot = append(s.underSnapshot, p)
	}
}

// holdSnapshot keeps a snapshot open in the pipeline's database, as pg_dump does, and samples the pages
// that the relays read there. verify ends both, and checks the samples.
func (s *soak) holdSnapshot(p *pipeline) (verify func()) {
	conn, err := pgx.Connect(s.t.Context(), p.db.URL())
	s.must(err)
	s.t.Cleanup(func() { s.must(conn.Close(context.Background())) })
	_, err = conn.Exec(s.t.Context(), "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT 1")
	s.must(err)
	var samples []pageSample
	breakdown := s.create(p.name + ".statements") // shows which statement grows
	stop := s.background(func(ctx context.Context) {
		for timing.Sleep(ctx, pageSamplePeriod) == nil {
			pages, err := query[int](context.WithoutCancel(ctx), p.db.URL(), pagesSQL)
			if s.report(p.name, err); err == nil {
				events, _ := p.ledger.counts()
				samples = append(samples, pageSample{pages[0], events})
			}
			statements, err := query[string](context.WithoutCancel(ctx), p.db.URL(), statementsSQL)
			s.report(p.name, err)
			fmt.Fprintf(breakdown, "%s\n%s\n\n", time.Now().Format(timeFormat), strings.Join(statements, "\n"))
		}
	})

	return func() {
		stop()
		if _, err := conn.Exec(s.t.Context(), "COMMIT"); err != nil {
			s.violated(p.name, fmt.Sprint("the snapshot did not last: ", err))
		}
		s.verifyPages(p, pagesPerEvent(samples))
	}
}

func (s *soak) verifyPages(p *pipeline, costs []float64) {
	if len(costs) < minPageIntervals {
		s.log("%s: pages per event NOT CHECKED, because the run is too short", p.name)
		return
	}

	thirds, growing := pageTrend(costs)
	s.save(p.name+".pages", fmt.Appendf(nil, "%.1f\n", costs))
	s.log("%s: %.1f pages per event in the thirds of the run", p.name, thirds)
	if growing {
		s.violated(p.name, "the pages read per event keep growing under an old snapshot")
	}
}

// pagesPerEvent returns the cost of each interval between samples. An interval without events counts
// toward the next one.
func pagesPerEvent(samples []pageSample) (costs []float64) {
	samples = slices.CompactFunc(slices.Clone(samples), func(a, b pageSample) bool { return a.events == b.events })
	for i := 1; i < len(samples); i++ {
		costs = append(costs, float64(samples[i].pages-samples[i-1].pages)/float64(samples[i].events-samples[i-1].events))
	}
	return costs
}

// pageTrend returns the median of each third of at least three costs, and whether they keep growing.
func pageTrend(costs []float64) (thirds [3]float64, growing bool) {
	for i := range thirds {
		third := slices.Sorted(slices.Values(costs[i*len(costs)/3 : (i+1)*len(costs)/3]))
		thirds[i] = third[(len(third)-1)/2]
	}
	return thirds, thirds[2] > growthSinceFirst*thirds[0] && thirds[2] > growthSinceMiddle*thirds[1]
}
