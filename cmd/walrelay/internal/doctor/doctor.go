// Package doctor runs preflight checks of the relay's settings, PostgreSQL and Kafka. It uses the
// relay's own configuration and credentials and leaves the servers unchanged.
package doctor

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/config"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/relay"
)

// Status is the result of a check.
type Status string

const (
	OK   Status = "ok"
	Warn Status = "warn" // the relay would run, but degraded or at risk until somebody acts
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

	values string    // completes Text with keys, payloads or header values, if the user asks for them
	format string    // of Text, if Status is OK and it is not a note
	set    *tableSet // nil unless the finding is groupable
	kind   string    // see kindOf
}

func (f Finding) isNote() bool { return f.Status == OK && f.format == "" }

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

// run runs all checks of one relay. problems and warnings come from config.Load.
func (c *checker) run(ctx context.Context, problems config.Problems, warnings []string) {
	if c.shared == nil {
		c.shared = new(shared)
		defer c.shared.close()
	}

	c.part = Settings
	blocked := c.settings(ctx, problems, warnings)
	if len(problems) == 0 {
		c.settingsChecklist()
	}

	var routes routes
	c.part = PostgreSQL

	if blocked[PostgreSQL] {
		c.skip("all", "correct the settings first")
	} else {
		routes = c.postgresql(ctx)
		c.publishing(ctx)
	}

	c.part = Kafka
	if blocked[Kafka] {
		c.checkStoredSettings(nil)
		c.skip("all", "correct the settings first")
	} else {
		c.kafka(ctx, routes)
	}
}

// checker holds the state of the checks of one relay.
type checker struct {
	cfg    config.Config // from config.Load, even if it failed
	found  func(Finding) // is called for each finding, in order
	part   Part
	shared *shared // the caller of run sets it only for the tables of OUTBOX_TABLES

	alone     bool              // the process runs no other relay, so checkCapacity does not follow
	pipeline  string            // empty for a single relay
	pipelines []config.Pipeline // all that the settings define; nil for a single relay
	running   []Running         // the result of observe

	tableUsable bool // the outbox has the required columns, and the role its privileges
	newShards   bool // no shard has had a leader; history does not tell, because walrelay reshard also sets it

	// These are for compareRecords.
	rows          []sampledRow
	sampled       time.Time // just before rows were read
	history       state.History
	recordsDiffer bool

	checkpointNames []string // of the table or its shards, with exactly-once

	checkCluster        func(id string) // compares the settings with the stored ones, given the cluster's id or ""; nil if those were not read
	waitsForPartitioner bool            // at its first start, the relay compares the partitioner with the existing records
}

func (c *checker) ok(check, format string, args ...any) {
	c.found(Finding{Part: c.part, Check: check, Status: OK, Text: fmt.Sprintf(format, args...), format: format})
}

// note reports something that is worth knowing, but needs no action. Its status is OK, because scripts know no other.
func (c *checker) note(check, text string) {
	c.found(Finding{Part: c.part, Check: check, Status: OK, Text: "note: " + oneLine(text)})
}

func (c *checker) warn(check, text string, fix ...Step) {
	c.found(Finding{Part: c.part, Check: check, Status: Warn, Text: oneLine(text), Fix: fix})
}

func (c *checker) fail(check, text string, fix ...Step) {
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

// failWith is fail for an error, which may include its fix.
func (c *checker) failWith(check string, err error) {
	text, fix := explain(err)
	c.fail(check, text, fix...)
}

// noWALWith is noWAL for an error, which may include its fix.
func (d *database) noWALWith(check string, err error) {
	text, fix := explain(err)
	d.noWAL(check, text, fix...)
}

// refuses reports the result of a check that the relay also makes, and returns true if it is a refusal.
// Any other error is a warning, because the check itself has failed.
func (c *checker) refuses(check string, err error) bool {
	fatal, refused := errors.AsType[*postgres.FatalError](err)
	if refused {
		c.fail(check, fatal.Reason, fixSteps(fatal.Remedy)...)
	} else if err != nil {
		c.warn(check, err.Error())
	}
	return refused
}

// explain splits an error into its description and its fix.
func explain(err error) (text string, fix []Step) {
	if fatal, ok := errors.AsType[*postgres.FatalError](err); ok {
		return withCause(fatal.Reason, fatal.Err), fixSteps(fatal.Remedy)
	}
	if mode, ok := errors.AsType[*postgres.ModeError](err); ok {
		return withCause(mode.Reason, mode.Err), fixSteps(mode.Remedy)
	}
	return err.Error(), nil
}

func withCause(reason string, cause error) string {
	if pg, answered := errors.AsType[*pgconn.PgError](cause); answered {
		return reason + ": " + pg.Message
	}
	if cause != nil {
		return reason + ": " + cause.Error()
	}
	return reason
}

// fixSteps splits a remedy into instructions and statements.
func fixSteps(remedy string) (steps []Step) {
	for part, isSQL := range postgres.SplitSQL(strings.TrimPrefix(remedy, "or ")) {
		if isSQL {
			steps = append(steps, Step{SQL, part})
		} else if part != "" {
			steps = append(steps, Step{Do, part})
		}
	}
	return steps
}
