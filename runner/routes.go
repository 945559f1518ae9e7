package runner

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/config"
	"walrelay/relay"
	"walrelay/runner/http"
	"walrelay/runner/status"
	"walrelay/runner/supervisor"
)

// groupRoutes serves the whole group, or the pipelines that a request selects.
func (r *Relay) groupRoutes(g *supervisor.Group, all []config.Pipeline) http.Options {
	return http.Options{
		Metrics: prometheus.Gatherers{r.newRegistry(), g},
		Select: func(name, shard string) (http.Options, bool) {
			members := slices.DeleteFunc(g.Pipelines(), func(m *supervisor.Pipeline) bool {
				return !config.Selects(name, m.Settings.Name) || shard != "" && shard != strconv.Itoa(m.Settings.Shard)
			})
			if len(members) == 1 && members[0].Settings.Name == name {
				return http.Options{Ready: members[0].Ready, Status: r.reporter(members[0].Settings, members[0].Status)}, true
			}
			configured := name == "" || slices.ContainsFunc(all, func(c config.Pipeline) bool { return c.Name == name })
			return r.overviewRoutes(members), len(members) > 0 || configured && shard == ""
		},
	}
}

func (r *Relay) overviewRoutes(members []*supervisor.Pipeline) http.Options {
	return http.Options{
		Ready:        func() error { return supervisor.Ready(members) },
		ReplicaReady: func() error { return supervisor.ReplicaReady(members) },
		Overview: func(filter string, limit int) any {
			info := r.info()
			reports := make([]status.Report, len(members))
			databases := make(map[string]status.Report) // by URL, because parsing one reads files
			for i, m := range members {
				url := m.Settings.Config.Database.URL
				db, known := databases[url]
				if !known {
					db.SetDatabase(status.DatabaseOf(url))
					databases[url] = db
				}

				reports[i] = status.Report{Pipeline: m.Settings.Name, Pooled: m.Settings.Pooled(), Status: m.Status(), ProcessInfo: info}
				reports[i].SetDatabase(db.Database, db.Servers)
			}
			return status.NewOverview(info, reports, status.View{Filter: filter, Limit: limit}, time.Now()).Body()
		},
	}
}

// reporter returns a function that reports on one relay of the process.
func (r *Relay) reporter(of config.Pipeline, current func() relay.Status) func() any {
	fixed := status.NewReport(of)
	return func() any {
		s := fixed
		s.Status = current()
		s.ProcessInfo = r.info()
		s.Now = s.Clock() // a pipeline that has not started has no relay to set it
		s.Classify(s.Now)
		return s
	}
}

func (r *Relay) info() status.ProcessInfo {
	info := status.ProcessInfo{Version: r.options.Version, PID: os.Getpid(), PIDScope: status.PIDScope()}
	if r.options.Internal.LogLevel != nil {
		info.LogLevel = strings.ToLower(r.options.Internal.LogLevel.Level().String())
	}
	return info
}
