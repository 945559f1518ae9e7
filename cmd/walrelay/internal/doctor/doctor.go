// Package doctor runs preflight checks of the relay's settings, PostgreSQL and Kafka. It uses the
// relay's own configuration and credentials and leaves the servers unchanged.
package doctor

import (
	"context"
	"fmt"
	"strings"

	"walrelay/config"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/relay"
)

// Status is the result of a check.
type Status string

const (
	OK   Status = "ok"
	Warn Status = "warn" // the relay would run, but degraded or at risk
	Fail Status = "fail" // some or all events would not be published, or the installed functions are unsafe
	Skip Status = "skip" // the check could not run or does not apply
	ToDo Status = "todo" // an open item of the production checklist
)

// Finding is the result of one check, with the steps that fix a problem.
type Finding struct {
	Pipeline string `json:"pipeline,omitempty"`
	Part     Part   `json:"part"`
	Check    string `json:"check"`
	Status   Status `json:"status"`
	Text     string `json:"text"`
	Fix      []Step `json:"cure,omitempty"` // in order

	format string    // of Text, if Status is OK
	set    *tableSet // nil unless the finding is groupable
	kind   string    // see kindOf
}

// Part is the component that a finding concerns.
type Part string

const (
	Settings   Part = "settings"
	PostgreSQL Part = "postgresql"
	Kafka      Part = "kafka"
	Pipelines  Part = "pipelines"
	Production Part = "production" // the checklist, whose findings all have the status ToDo
)

// Step is one step of a fix.
type Step struct {
	How  How    `json:"how"`
	Text string `json:"text"`
}

// How is the kind of a Step.
type How string

const (
	SQL   How = "sql"   // a statement for an administrator of the outbox database
	Shell How = "shell" // a shell command
	Set   How = "set"   // an environment variable of the relay, NAME=value
	Do    How = "do"    // an instruction in prose
)

func sql(format string, args ...any) Step {
	return Step{SQL, postgres.InlineSQL(postgres.ShowSQL(format, args...))}
}

func shell(format string, args ...any) Step { return Step{Shell, fmt.Sprintf(format, args...)} }
func set(format string, args ...any) Step   { return Step{Set, fmt.Sprintf(format, args...)} }
func do(format string, args ...any) Step    { return Step{Do, fmt.Sprintf(format, args...)} }

// checkOptions configures checkRelay.
type checkOptions struct {
	Config   config.Config   // from config.Load, even if it failed
	Problems config.Problems // the errors from config.Load
	Warnings []string
	Found    func(Finding) // is called for each finding, in order

	alone     bool              // the process runs no other relay, so checkCapacity does not follow
	pipeline  string            // empty for a single relay
	running   []Running         // the result of observe
	pipelines []config.Pipeline // all that the settings define; nil for a single relay
}

// checkRelay runs all checks and reports whether none failed.
func checkRelay(ctx context.Context, o checkOptions) bool {
	s := new(shared)
	defer s.close()
	return s.run(ctx, o)
}

func (s *shared) run(ctx context.Context, o checkOptions) bool {
	c := &checker{cfg: o.Config, found: o.Found, part: Settings, shared: s, alone: o.alone, pipelines: o.pipelines}
	blocked := c.settings(ctx, o)
	if len(o.Problems) == 0 {
		c.settingsChecklist()
	}

	var routes routes
	c.part = PostgreSQL

	if blocked[PostgreSQL] {
		c.skip("all", "correct the settings first")
	} else {
		routes = c.postgresql(ctx)
		c.publishing(ctx, o)
	}

	c.part = Kafka
	if blocked[Kafka] {
		c.checkStoredSettings(nil)
		c.skip("all", "correct the settings first")
	} else {
		c.kafka(ctx, routes)
	}

	return !c.failed
}

// checker holds the state of one checkRelay.
type checker struct {
	cfg    config.Config
	found  func(Finding)
	part   Part
	failed bool
	alone  bool // see checkOptions
	shared *shared

	pipelines []config.Pipeline // see checkOptions

	tableUsable bool // the outbox has the required columns, and the role its privileges
	newShards   bool // no shard has had a leader; history does not tell, because walrelay reshard also sets it

	// These are for compareRecords.
	rows    []sampledRow
	history state.History

	checkpointNames []string // of the table or its shards, with exactly-once

	checkCluster        func(id string) // compares the settings with the stored ones, given the cluster's id or ""; nil if those were not read
	waitsForPartitioner bool            // at its first start, the relay compares the partitioner with the existing records
}

func (c *checker) ok(check, format string, args ...any) {
	c.found(Finding{Part: c.part, Check: check, Status: OK, Text: fmt.Sprintf(format, args...), format: format})
}

func (c *checker) warn(check, text string, fix ...Step) {
	c.found(Finding{Part: c.part, Check: check, Status: Warn, Text: oneLine(text), Fix: fix})
}

func (c *checker) fail(check, text string, fix ...Step) {
	c.failed = true
	c.found(Finding{Part: c.part, Check: check, Status: Fail, Text: oneLine(text), Fix: fix})
}

// skip reports why checks did not run.
func (c *checker) skip(checks, why string) {
	c.found(Finding{Part: c.part, Check: checks, Status: Skip, Text: oneLine(why)})
}

// noWAL reports a problem that prevents logical replication. It is only a warning with
// RELAY_MODE=auto, which falls back to polling.
func (c *checker) noWAL(check, text string, fix ...Step) {
	if c.cfg.Relay.Mode == relay.Auto {
		c.warn(check, text+"; the relay would poll the table instead", fix...)
		return
	}
	c.fail(check, text, fix...)
}

// oneLine collapses the whitespace of multi-line server messages.
func oneLine(text string) string { return strings.Join(strings.Fields(text), " ") }
