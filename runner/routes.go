package main

import (
	"context"
	"log/slog"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/status"
	"walrelay/config"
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

	g, err := runner.NewGroup(all, cli.SelectedPipeline(ctx), log, limiter)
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
			reports := make([]status.Report, len(members))
			databases := make(map[string]status.Target) // by URL, because parsing one reads files
			for i, m := range members {
				url := m.Settings.Config.Database.URL
				db, known := databases[url]
				if !known {
					db.Database, db.Servers = status.DatabaseOf(url)
					databases[url] = db
				}

				reports[i] = status.Report{Pipeline: m.Settings.Name, Pooled: m.Settings.Pooled(), Status: m.Status(), ProcessInfo: info}
				reports[i].SetDatabase(db.Database, db.Servers)
			}
			return status.NewOverview(info, reports, status.View{Filter: filter, Limit: limit}, time.Now()).Body()
		},
	}
}
