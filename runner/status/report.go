// Package status defines the report that /status serves: the state of one relay, or an overview of several.
// Users may rely on its JSON, but not on its Go names.
package status

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"walrelay/config"
	"walrelay/postgres"
	"walrelay/relay"
)

// Report is the status of one relay or, if Pipelines is set, an overview.
type Report struct {
	Pipeline string `json:"pipeline,omitempty"`
	State    string `json:"state,omitempty"`   // see Classify
	Problem  string `json:"problem,omitempty"` // one line; empty if the pipeline is healthy
	Pooled   bool   `json:"pooled,omitempty"`  // the table has no history, latency or topics

	// Shared has the texts of the reason and the actions that Summary.Shared covers.
	Shared []string `json:"shared,omitempty"`

	relay.Status
	Database string   `json:"database"`
	Server   string   `json:"database_server"`            // the first host:port, as the relay addresses it
	Servers  []string `json:"database_servers,omitempty"` // all of them
	ProcessInfo
	Settings  []config.Value `json:"settings"`
	Summary   *Summary       `json:"summary,omitempty"`
	Pipelines []Report       `json:"pipelines,omitempty"`
}

// ProcessInfo describes the process that serves a report.
type ProcessInfo struct {
	Version  string `json:"version"`
	PID      int    `json:"pid"`
	PIDScope string `json:"pid_scope,omitempty"` // identifies the host and PID namespace
	LogLevel string `json:"log_level"`
}

// SetDatabase records the name of the database, and each host:port of its URL.
func (r *Report) SetDatabase(name string, servers []string) {
	r.Database = name
	r.Servers = servers
	if len(servers) > 0 {
		r.Server = servers[0]
	}
}

// Body returns the value to encode as JSON. An overview omits the fields of a single relay, whose
// zero values would look like measurements.
func (r Report) Body() any {
	if r.Pipelines == nil {
		return r
	}

	return struct {
		Now   time.Time `json:"now"`
		Ready bool      `json:"ready"`
		ProcessInfo
		Summary   *Summary `json:"summary"`
		Pipelines []Report `json:"pipelines"`
	}{r.Now, r.Ready, r.ProcessInfo, r.Summary, r.Pipelines}
}

// Name identifies a relay in an overview.
func (r Report) Name() string {
	if r.Shard == "" {
		return r.Pipeline
	}
	return strings.TrimSpace(r.Pipeline + " shard " + r.Shard)
}

// RunsAny reports whether r covers one of the named pipelines.
func (r Report) RunsAny(names []string) bool {
	if r.Summary != nil {
		return r.Summary.Total == 0 || // OUTBOX_TABLES matches nothing yet
			slices.ContainsFunc(names, func(name string) bool { return slices.Contains(r.Summary.Names, name) })
	}
	return slices.ContainsFunc(names, func(name string) bool { return config.Selects(name, r.Pipeline) })
}

// NewReport returns the part of a report that the configuration determines.
func NewReport(of config.Pipeline) Report {
	s := Report{Pipeline: of.Name, Pooled: of.Pooled(), Settings: config.Effective(of.Config)}
	s.SetDatabase(DatabaseOf(of.Config.Database.URL))
	return s
}

// DatabaseOf returns the database name and each host:port of a connection string.
func DatabaseOf(url string) (name string, servers []string) {
	db, err := postgres.ParseURL(url)
	if err != nil {
		return "", nil
	}
	return cmp.Or(db.Database, db.User), postgres.Addresses(&db.Config)
}
