package inspect

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/cmd/walrelay/internal/advice"
	"walrelay/cmd/walrelay/internal/inspect/guess"
	"walrelay/config"
	"walrelay/decoder"
	"walrelay/migrations"
	"walrelay/outbox/identity"
	"walrelay/postgres"
	"walrelay/postgres/setup"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/postgres/tablecheck"
	"walrelay/relay"
)

// Report is the result of inspecting one table.
type Report struct {
	Name string `json:"table"`
	guess.Guess
	Rows      []Group  `json:"rows,omitempty"`
	Uncounted string   `json:"uncounted,omitempty"` // the counting query, if it timed out
	Hidden    bool     `json:"hidden,omitempty"`    // row-level security can hide rows, so none are counted
	Index     string   `json:"index,omitempty"`     // CREATE INDEX statement, if polling lacks an index
	Records   []Record `json:"records,omitempty"`
	Assumed   string   `json:"assumed,omitempty"` // an open question's NAME=value on which Records depend

	Ordering *advice.Ordering `json:"ordering,omitempty"` // nil if polling keeps insertion order
}

// recordColumns are the mappings that only change the content of a record.
var recordColumns = []string{"OUTBOX_COLUMN_PARTITION_KEY", "OUTBOX_COLUMN_EVENT_TYPE", "OUTBOX_COLUMN_HEADERS"}

// Preview runs the relay's table checks and renders the first pending rows as records. Variables in
// environ override the guesses, and the advice to set them is removed.
//
// The records are those that the output of --env yields, so open questions about their content stay
// unanswered. Only if no row could then be routed does ROUTER_TOPIC take its first suggestion, which
// Assumed records. The other questions, on which the checks depend, always take theirs.
func (r *Report) Preview(ctx context.Context, conn *pgx.Conn, environ []string) {
	r.Answer(config.Variables(environ))

	var vars []string
	topic := ""
	for _, s := range r.Settings {
		switch shapesRecords := strings.HasPrefix(s.Name, "ROUTER_") || slices.Contains(recordColumns, s.Name); {
		case s.Question == "" || !shapesRecords:
			vars = append(vars, s.Name+"="+s.Value)
		case s.Name == "ROUTER_TOPIC":
			topic = s.Name + "=" + s.Value
		}
	}

	vars = append(append(vars, environ...), "OUTBOX_TABLE="+r.Name)
	assuming := *r
	assuming.Settings = slices.Clone(r.Settings)
	assuming.Problems = slices.Clone(r.Problems)
	assuming.Warnings = slices.Clone(r.Warnings)
	r.preview(ctx, conn, vars)

	if topic == "" || r.hasRecord() {
		return
	}

	assuming.preview(ctx, conn, append([]string{topic}, vars...))
	if assuming.hasRecord() || len(assuming.Problems) < len(r.Problems) {
		assuming.Assumed = topic
		*r = assuming
	} else if len(assuming.Warnings) > len(r.Warnings) { // some concern records, which need a topic
		r.Warnings = assuming.Warnings
	}
}

// hasRecord reports whether any previewed row can be published.
func (r *Report) hasRecord() bool {
	return slices.ContainsFunc(r.Records, func(rec Record) bool { return rec.Refused == "" })
}

func (r *Report) preview(ctx context.Context, conn *pgx.Conn, vars []string) {
	cfg, _, err := config.Load(vars, "KAFKA_BROKERS")
	if r.addProblem(err) {
		return
	}

	if cfg.Outbox.Columns.ID == decoder.None && len(r.Problems) > 0 { // the guess has already advised a row id
		return
	}

	o, route, err := setup.Routed(cfg.Setup())
	if r.addProblem(err) {
		return
	}

	info, err := o.Describe(ctx, conn)
	if r.addProblem(err) || r.addProblem(tablecheck.CheckTable(ctx, conn, o, info)) {
		return
	}
	if cfg.Relay.Mode != relay.Polling {
		r.addProblem(o.CheckStreamable(info))
	}

	notes, err := migrations.ServerNotes(ctx, conn, migrations.Options{Polling: cfg.Relay.Mode == relay.Polling})
	r.addProblem(err)
	for _, note := range notes {
		r.Problems = append(r.Problems, guess.Problem{Text: note})
	}

	r.addProblem(r.render(ctx, conn, o, info, route))
	if !r.Undecided { // the index selects the pending rows
		r.Index, err = o.MissingPollIndex(ctx, conn, info)
		r.addProblem(err)
	}

	sampled := r.checkRows(ctx, conn, advice.Sample{Outbox: o, Server: info, Router: route, Format: identity.Format(cfg.Router.Format)})
	r.advise(ctx, conn, o, info, cfg)
	r.Ordering, err = advice.Order(ctx, conn, o, info, sampled)
	r.addProblem(err)

	if r.Index != "" && info.Kind == "p" {
		r.Warnings = append(r.Warnings, "The table is partitioned, so building the polling index blocks writers.")
	}
}

// checkRows adds and returns the warnings about the content of rows that doctor also gives.
func (r *Report) checkRows(ctx context.Context, conn *pgx.Conn, sample advice.Sample) []advice.Warning {
	warnings, err := sample.Check(ctx, conn, nil)
	if !postgres.IsTimeout(err) { // a large table may have no index on its ids
		r.addProblem(err)
	}

	for _, w := range warnings {
		text := strings.ToUpper(w.Text[:1]) + w.Text[1:] + ". To fix it: " + w.Fix
		if w.SQL == "" {
			r.Warnings = append(r.Warnings, text+".")
		} else {
			r.Warnings = append(r.Warnings, text+":"+postgres.ShowSQL("%s", w.SQL))
		}
	}
	return warnings
}

// advise adds the warnings about row ids, the time zone and polling that doctor also gives.
func (r *Report) advise(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, cfg config.Config) {
	if warning, fix := o.AdviseIdentity(info); warning != "" {
		r.Warnings = append(r.Warnings, warning+". To fix it: "+fix)
	}

	zone, err := advice.TimeZone(ctx, conn, o, info)
	if !r.addProblem(err) && zone != nil {
		r.Warnings = append(r.Warnings, fmt.Sprintf("%s. If %s, set the time zone of the relay's role:%s%s.",
			zone.Text, zone.If, postgres.ShowSQL("%s", zone.SQL("relay_role")), zone.Otherwise))
	}

	if cfg.Relay.Mode == relay.WAL {
		return
	}

	deletes, err := advice.Deletes(ctx, conn, o, info, cfg.Relay.Retention != 0)
	r.addProblem(err)
	if deletes.By == advice.Application || deletes.By == advice.ApplicationOrRelay && !state.HadRelay(ctx, conn, o, info) {
		r.Warnings = append(r.Warnings, deletes.Text+".")
	}

	trigger, err := advice.FindNotifyTrigger(ctx, conn, info.TableOID)
	switch {
	case r.addProblem(err) || trigger == nil:
	case trigger.Channel == "" && cfg.Polling.NotifyChannel != "":
	case trigger.Channel == "":
		r.Warnings = append(r.Warnings, fmt.Sprintf("Trigger %s sends NOTIFY. Set POLLING_NOTIFY_CHANNEL to its channel to wake a polling relay.", trigger.Name))
	default:
		r.Settings = append(r.Settings, guess.Setting{Name: "POLLING_NOTIFY_CHANNEL", Value: trigger.Channel})
	}
}

// addProblem records err, or each error that it joins, and reports whether err is non-nil.
func (r *Report) addProblem(err error) bool {
	if err == nil {
		return false
	}

	var all interface{ Unwrap() []error }
	if !errors.As(err, &all) {
		r.Problems = append(r.Problems, guess.Problem{Text: err.Error()})
		return true
	}

	for _, one := range all.Unwrap() {
		r.addProblem(one)
	}

	return true
}
