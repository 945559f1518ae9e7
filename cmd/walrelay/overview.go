package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/relay"
	"walrelay/runner"
	"walrelay/runner/http"
	"walrelay/runner/memory"
)

// newProcessFor is newProcess for the result of config.LoadAll.
func newProcessFor(ctx context.Context, all []config.Pipeline, log *slog.Logger) (*process, error) {
	limiter := memory.NewLimiter(all[0], log)
	limiter.Resize(config.UsageOf(all))

	if config.Single(all) {
		cfg := all[0].Config
		cfg.Kafka.TopicCounter = limiter
		return newProcess(cfg, log, nil)
	}

	g, err := runner.NewGroup(all, selectedPipeline(ctx), log, limiter)
	if err != nil {
		return nil, config.Problems{err}
	}

	p := &process{relay: g}
	return p, p.listen(all[0].Config.HTTP, http.Options{
		Metrics: prometheus.Gatherers{processRegistry(), g},
		Select: func(name, shard string) (http.Options, bool) {
			members := slices.DeleteFunc(g.Pipelines(), func(m *runner.Pipeline) bool {
				return !config.Selects(name, m.Settings.Name) || shard != "" && shard != strconv.Itoa(m.Settings.Shard)
			})
			if len(members) == 1 && members[0].Settings.Name == name {
				return http.Options{Ready: members[0].Ready, Status: func() any { return p.reporter(members[0].Settings, members[0].Status)() }}, true
			}
			configured := name == "" || slices.ContainsFunc(all, func(c config.Pipeline) bool { return c.Name == name })
			return p.overviewEndpoints(members), len(members) > 0 || configured && shard == ""
		},
	})
}

func (p *process) overviewEndpoints(members []*runner.Pipeline) http.Options {
	return http.Options{
		Ready:        func() error { return runner.Ready(members) },
		ReplicaReady: func() error { return runner.ReplicaReady(members) },
		Overview: func(filter string, limit int) any {
			info := p.info()
			reports := make([]printer.StatusReport, len(members))
			databases := make(map[string]target) // by URL, because parsing one reads files
			for i, m := range members {
				url := m.Settings.Config.Database.URL
				db, known := databases[url]
				if !known {
					db.database, db.servers = databaseOf(url)
					databases[url] = db
				}

				reports[i] = printer.StatusReport{Pipeline: m.Settings.Name, Pooled: m.Settings.Pooled(), Status: m.Status(), ProcessInfo: info}
				reports[i].SetDatabase(db.database, db.servers)
			}
			return printer.NewOverview(info, reports, printer.View{Filter: filter, Limit: limit}, time.Now()).Body()
		},
	}
}

// peekConcurrency bounds the connections of walrelay status.
const peekConcurrency = 8

// peekAll reads the status of the selected pipelines from PostgreSQL. It fails only if none answers.
func peekAll(ctx context.Context, view printer.View) (printer.StatusReport, error) {
	all, _, err := config.LoadAll(os.Environ(), "KAFKA_BROKERS")
	if err != nil {
		return printer.StatusReport{}, err
	}

	name := selectedPipeline(ctx)
	resolved := runner.Resolve(ctx, all, name)
	relays := config.Relays(resolved.Pipelines)
	if len(relays) == 1 && relays[0].Name == name {
		return peek(ctx, relays[0])
	}
	if len(relays) == 0 && len(resolved.Errors) == 0 {
		return printer.StatusReport{}, noTableError(name)
	}

	reports := make([]printer.StatusReport, len(relays))
	errs := make([]error, len(relays))
	var group errgroup.Group
	group.SetLimit(peekConcurrency)

	for i, p := range relays {
		group.Go(func() (err error) {
			reports[i], err = peek(ctx, p)
			if err != nil {
				errs[i] = p.Wrap(err)
			}
			return nil
		})
	}

	_ = group.Wait() // errs has the results
	if !slices.Contains(errs, nil) {
		return printer.StatusReport{}, errors.Join(append(errs, resolved.Errors...)...)
	}

	if err := errors.Join(append(resolved.Errors, resolved.Problems...)...); err != nil {
		reports = append(reports, printer.StatusReport{Pipeline: "OUTBOX_TABLES", Status: relay.Status{Reason: err.Error()}})
	}

	return printer.NewOverview(reports[0].ProcessInfo, reports, view, time.Now()), nil
}

func noTableError(selection string) error {
	if selection == "" {
		return errors.New("no table matches OUTBOX_TABLES: create a matching schema, then run walrelay migrate up")
	}
	return fmt.Errorf("--pipeline: OUTBOX_TABLES matches no table for %q: walrelay status lists the pipelines", selection)
}
