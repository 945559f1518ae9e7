package audit

import (
	"context"
	"fmt"
	"slices"
	"time"

	"walrelay/cmd/walrelay/internal/reader"
	"walrelay/config"
	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
)

const (
	// listTimeout is how long a list waits for Kafka's first answers, so that it ends within five seconds during an outage.
	listTimeout = 3 * time.Second

	// slowSearch is how long the search of the table takes before it names an index.
	slowSearch = 5 * time.Second

	// An event id is first sought among these rows, because its column may have no index.
	recentRows  = 100_000
	recentPages = 2048
)

// Query selects the newest events that match every field that is set.
type Query struct {
	reader.Match
	EventID string
	Since   time.Time
	Limit   int

	SinceIsDefault bool // Since is ignored if the table has no time
}

// List is the result of a Query.
type List struct {
	Table  string    `json:"table"`
	Since  time.Time `json:"since,omitzero"`
	Events []Event   `json:"events"`           // the oldest first
	More   bool      `json:"more"`             // older events match too
	Limits []string  `json:"limits,omitempty"` // what could not be checked

	MessagePrefix string `json:"-"` // of the logical messages, which have no rows
}

// ListEvents reports where the selected events are. If Kafka cannot be searched, the events that need it are Unchecked.
func ListEvents(ctx context.Context, o Options, cfg config.Config, q Query) (*List, error) {
	defer o.Line.Clear()

	f, err := openFinder(ctx, o, cfg)
	if err != nil {
		return nil, err
	}
	defer f.table.Close()

	f.quick = true
	f.audit.locateTimeout = listTimeout
	if f.table.Time == "" && q.SinceIsDefault {
		q.Since = time.Time{}
	}

	events, err := f.selectNewest(ctx, q)
	if err != nil {
		return nil, err
	}

	events, err = f.addDeadLetters(ctx, events, q)
	if err != nil {
		return nil, err
	}

	list := &List{Table: f.audit.outbox.Table.String(), Since: q.Since.UTC(), Events: []Event{}, More: len(events) > q.Limit, MessagePrefix: f.table.MessagePrefix}
	events = events[:min(len(events), q.Limit)]
	rest, err := f.readStates(ctx, events)
	if err != nil {
		return nil, err
	}

	if err := f.searchKafka(ctx, rest); err != nil {
		list.Limits = append(list.Limits, "Kafka could not be searched: "+err.Error())
	}

	for _, e := range slices.Backward(events) {
		list.Events = append(list.Events, e.Event)
	}
	return list, ctx.Err()
}

// selectNewest returns up to one row more than the limit, the newest first.
func (f *finder) selectNewest(ctx context.Context, q Query) ([]*eventRow, error) {
	rd := f.table
	where, err := q.Match.SQL(rd)
	if err != nil {
		return nil, err
	}

	switch at := "t." + postgres.Ident(rd.Time); {
	case q.Since.IsZero():
	case rd.Time == "":
		return nil, rd.NoTimeColumnError()
	default: // without created_at, a pending row has no time
		where = reader.And(where, fmt.Sprintf("(%[1]s >= %[2]s or %[1]s is null)", at, rd.TimeLiteral(q.Since)))
	}

	query := rowQuery{where: reader.And(where, rd.Server.Model.OwnSQL("t")), order: "t." + rd.ID + " desc", limit: q.Limit + 1}
	if !rd.Server.Model.HasIntegerID() && rd.Time != "" {
		query.order = "t." + postgres.Ident(rd.Time) + " desc, " + query.order
	}

	if q.EventID != "" {
		hasID, err := f.eventIDSQL(ctx, q.EventID)
		if err != nil {
			return nil, err
		}
		query.where = reader.And(where, hasID)
	}

	if q.EventID != "" && !rd.HasEventIndex() {
		recent := query
		recent.from = "(" + rd.Outbox.RecentRowsSQL(rd.Server, "l.*", recentRows, recentPages) + ")"
		if rows, err := f.readRows(ctx, recent); err != nil || len(rows) > 0 {
			return rows, err
		}
	}

	defer f.showSlowSearch(ctx, q)()
	return f.readRows(ctx, query)
}

// showSlowSearch shows the progress of a search of the table, and the index that would shorten it, until stop is called.
func (f *finder) showSlowSearch(ctx context.Context, q Query) (stop func()) {
	rd := f.table
	var indexed string
	switch {
	case q.EventID != "":
		indexed, _, _ = rd.EventKey()
	case q.Key != "":
		indexed = rd.TextSQL("", rd.Outbox.KeyColumns()...)
	case q.AggregateID != "":
		indexed = rd.TextSQL("", rd.Outbox.Columns.AggregateID)
	}

	concurrently := "CONCURRENTLY "
	if rd.Server.Kind == "p" { // PostgreSQL refuses it for a partitioned table
		concurrently = ""
	}

	line := f.audit.o.Line
	seconds := 0
	_, end := timing.Every(ctx, time.Second, func(context.Context) error {
		seconds++
		isSlow := time.Duration(seconds)*time.Second%slowSearch == 0
		if isSlow && indexed != "" {
			fmt.Fprintf(line, "This search reads the whole table. It would use this optional index, which slows every insert:\n  CREATE INDEX %sON %s ((%s));\n",
				concurrently, rd.Outbox.Table.SQL(), indexed)
			indexed = ""
		}
		line.Set(fmt.Sprintf("searching table %s: %d s", rd.Outbox.Table, seconds), isSlow)
		return nil
	})

	return func() {
		_ = end() // showing the progress cannot fail
		line.Clear()
	}
}

// addDeadLetters adds the open dead letters whose rows are not among the events, because a row can be deleted once it has one.
func (f *finder) addDeadLetters(ctx context.Context, events []*eventRow, q Query) ([]*eventRow, error) {
	if len(events) > q.Limit || (q.EventID != "" && len(events) > 0) {
		return events, nil
	}

	only := func(value string) []string {
		if value == "" {
			return nil
		}
		return []string{value}
	}
	filter := deadletter.Filter{
		EventIDs: only(q.EventID), Keys: only(q.Key), AggregateIDs: only(q.AggregateID), EventTypes: only(q.EventType), Since: q.Since, Limit: q.Limit + 1,
	}
	letters, err := deadletter.For(f.table.Outbox).ListNewest(ctx, f.table.Conn, f.table.Server, filter, f.blocksKeys())
	if err != nil {
		return nil, err
	}

	for _, open := range letters {
		if slices.ContainsFunc(events, func(e *eventRow) bool { return e.EventID == open.EventID }) {
			continue
		}

		e := f.newRow()
		e.EventID = open.EventID
		e.Type = open.EventType
		e.At = open.CreatedAt.UTC()
		if open.Key != nil {
			e.Key = *open.Key
		}
		e.setDeadLetter(&open)

		older := slices.IndexFunc(events, func(other *eventRow) bool { return !other.At.IsZero() && !other.At.After(e.At) })
		if older < 0 {
			older = len(events)
		}
		events = slices.Insert(events, older, e)
	}
	return events, nil
}
