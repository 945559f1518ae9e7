package audit

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/caarlos0/env/v11"

	"walrelay/cmd/walrelay/internal/reader"
	"walrelay/outbox"
	"walrelay/outbox/identity"
	"walrelay/postgres"
	"walrelay/postgres/setup"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/router"
	"walrelay/sink"
)

// If a leader has had other topics or another format than the audit, the table is read once more with the stored settings of
// that leader. A row then has several candidates for its record, and chooseCandidates keeps one of them.

// routing is one set of settings by which rows become records.
type routing struct {
	outbox      table.Outbox
	router      *router.Router
	format      identity.Format
	registry    bool // values have the Confluent wire format
	partitioner sink.Partitioner
	timestamp   string // ROUTER_TIMESTAMP
	source      []byte // this outbox's identity.SourceHeader; nil if its records have none
}

func newRouting(s setup.Settings, partitioner sink.Partitioner, registry bool) (routing, error) {
	source, routes, err := setup.Routed(s.ForReading())
	if err != nil {
		return routing{}, err
	}
	return routing{
		outbox: *source, router: routes, format: identity.Format(s.Router.Format),
		registry: registry, partitioner: partitioner, timestamp: s.Router.Timestamp,
	}, nil
}

// storedRouting is the routing of leaders that had other topics or another format.
type storedRouting struct {
	routing
	variables map[string]string // see recordVariables
	spans     state.Spans       // when it applied
	others    state.Spans       // when any other applied
	complete  bool              // every value that shapes its records is known
}

// candidacy says by which routing a rowEntry was made.
type candidacy uint8

const (
	ownCandidate      candidacy = iota // by the audit's settings
	possibleCandidate                  // by settings that may have published the row
	certainCandidate                   // by the only settings that can have
)

// candidacy returns false if these settings cannot have published the row. A relay can mark a row that its predecessor has
// sent, so they may have even if they had ended by then.
func (r *storedRouting) candidacy(row *reader.Row) (candidacy, bool) {
	from, to := markedBetween(row)
	if row.Retried { // it was marked when it became a dead letter, and sent at any later time
		to = time.UnixMicro(reader.NoTime)
	}

	if r.complete && r.spans.Overlap(from, to) && !r.others.Overlap(from, to) {
		return certainCandidate, true
	}
	return possibleCandidate, r.spans.Overlap(earliestSend(min(row.At, from.UnixMicro())), to)
}

// earliestSend returns when a row can have been sent, given its creation or its mark in Unix microseconds.
func earliestSend(micros int64) time.Time {
	return time.UnixMicro(micros).Add(-(clockSkew + markDelay) * time.Millisecond)
}

// storedRoutings returns the other routings that can have published the audited rows. It omits those that are unknown or invalid.
func (a *audit) storedRoutings() (all []*storedRouting) {
	own := a.outbox.Choices.Profile
	for _, era := range a.marks.history {
		variables := recordVariables(era.Profile)
		isKnown := func(r *storedRouting) bool { return maps.Equal(r.variables, variables) }
		if era.Variables == nil || own.SameTopics(era.Profile) || slices.ContainsFunc(all, isKnown) {
			continue
		}

		r := &storedRouting{variables: variables}
		for _, e := range a.marks.history {
			if e.Variables != nil && maps.Equal(recordVariables(e.Profile), variables) {
				r.spans = append(r.spans, e.Span)
			} else {
				r.others = append(r.others, e.Span)
			}
		}

		if r.spans.Overlap(earliestSend(a.o.Since.UnixMicro()), time.UnixMicro(reader.NoTime)) && r.build(a.o, recordVariables(own)) == nil {
			all = append(all, r)
		}
	}
	return all
}

// recordVariables returns the values that shape a record, without those that are at their default. Columns that identify,
// date or mark a row are not among them.
func recordVariables(p table.Profile) map[string]string {
	values := map[string]string{"ROUTER_SERVICE": p.Service}
	for name := range p.Variables {
		column, isColumn := strings.CutPrefix(name, "OUTBOX_COLUMN_")
		isContent := isColumn && !slices.Contains([]string{"ID", "EVENT_ID", "CREATED_AT", "PUBLISHED_AT"}, column)
		if isContent || strings.HasPrefix(name, "ROUTER_") || name == "KAFKA_PARTITIONER" {
			values[name] = p.Value(name)
		}
	}
	return values
}

// build sets the routing from r.variables. own has those of the audit's options.
func (r *storedRouting) build(o Options, own map[string]string) error {
	if slices.Contains(slices.Collect(maps.Values(r.variables)), state.Unrecorded) {
		return errors.New("a value is not recorded")
	}

	stored, err := env.ParseAsWithOptions[struct {
		Router      router.Config
		Columns     outbox.Columns   `envPrefix:"OUTBOX_COLUMN_"`
		Partitioner sink.Partitioner `env:"KAFKA_PARTITIONER"`
	}](env.Options{Environment: r.variables})
	if err != nil {
		return err
	}

	s := o.Settings
	columns := stored.Columns
	columns.ID = s.Outbox.Columns.ID
	columns.EventID = s.Outbox.Columns.EventID
	columns.CreatedAt = s.Outbox.Columns.CreatedAt
	columns.PublishedAt = s.Outbox.Columns.PublishedAt
	s.Outbox.Columns = columns
	s.Router = stored.Router

	// The constants of these fields are masked. If the rest is unchanged, they are taken to be the audit's.
	if r.variables["ROUTER_HEADERS"] == own["ROUTER_HEADERS"] {
		s.Router.Headers = o.Router.Headers
	}
	if r.variables["ROUTER_ENVELOPE"] == own["ROUTER_ENVELOPE"] {
		s.Router.Envelope = o.Router.Envelope
	}

	inValue := s.Router.Envelope
	if identity.Format(s.Router.Format) == identity.CloudEventsJSON {
		inValue = s.Router.Headers
	}

	const registry = "ROUTER_SCHEMA_REGISTRY_URL"
	sameRegistry := r.variables[registry] == own[registry] && r.variables["ROUTER_SCHEMA_SUBJECT"] == own["ROUTER_SCHEMA_SUBJECT"]
	r.complete = sameRegistry && !strings.Contains(inValue, "="+table.Masked)
	r.routing, err = newRouting(s, stored.Partitioner, r.variables[registry] != "" && own[registry] != "")
	return err
}

// readStoredRoutings adds the other candidates of the selected rows.
func (p *pass) readStoredRoutings(ctx context.Context, selection reader.Selection) error {
	if p.audit.stored == nil {
		p.audit.stored = p.audit.storedRoutings()
	}

	for _, r := range p.audit.stored {
		rd, err := reader.Open(ctx, &r.outbox)
		if errors.As(err, new(*postgres.FatalError)) { // for example, a column has been dropped since
			continue
		}
		if err != nil {
			return err
		}

		p.hasCandidates = true
		s := p.newTableScan(rd, &r.routing)
		err = s.run(ctx, rd, selection, func(row *reader.Row) error {
			kind, possible := r.candidacy(row)
			isAudited := row.Published && !(p.audit.byValue && (row.Rank == notAudited || row.Rank == notOurs))
			if !isAudited || !possible || !s.route(row) {
				return nil
			}
			return s.add(ctx, row, kind)
		})
		rd.Close()
		if err != nil {
			return err
		}
	}
	return nil
}
