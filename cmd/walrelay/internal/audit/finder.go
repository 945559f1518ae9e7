package audit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/cmd/walrelay/internal/reader"
	"walrelay/config"
	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/settle"
	"walrelay/postgres/shard"
	"walrelay/postgres/slot"
	"walrelay/relay"
)

const (
	// confirmWait is how long a healthy slot may take to confirm the end of the WAL.
	confirmWait = 20 * time.Second

	// shownText is how many characters of a type or a key an Event has.
	shownText = 500
)

// finder reports where a few events are. It needs Kafka only for those that PostgreSQL does not show as unpublished.
type finder struct {
	audit *audit
	cfg   config.Config
	table *reader.Reader

	quick bool // overlook an event's further records, and the dead letters of other rows with its id; see selectedRows
}

func openFinder(ctx context.Context, o Options, cfg config.Config) (*finder, error) {
	a, err := newAudit(o)
	if err != nil {
		return nil, err
	}

	rd, err := reader.Open(ctx, &a.outbox)
	if err != nil {
		return nil, err
	}

	a.marks, err = a.readMarks(ctx, rd)
	if err != nil {
		rd.Close()
		return nil, err
	}
	return &finder{audit: a, cfg: cfg, table: rd}, nil
}

// eventRow is an event, and the state of its row.
type eventRow struct {
	Event
	count                                       int64 // rows that the query has selected; 0 if the event has none
	pending, published, discarded, deadLettered bool
}

// rowQuery has the SQL by which readRows selects rows t.
type rowQuery struct {
	from, where, order string // from is the table by default
	limit              int
	counts             bool // set eventRow.count to the number of all rows that satisfy where
	withoutText        bool // leave Event.Type and Event.Key empty
}

// eventIDSQL returns the condition that row t has an event id.
func (f *finder) eventIDSQL(ctx context.Context, eventID string) (string, error) {
	column, typ, operators := f.table.EventKey()
	id := postgres.Literal(eventID) + "::" + typ
	if err := f.table.CheckValue(ctx, "event-id", id); err != nil {
		return "", err
	}

	where := operators.Equal("t."+column, id)
	if own := f.table.Server.Model.OwnSQL("t"); own != "true" { // another broker's row for the same event counts only if there is none of ours
		where += fmt.Sprintf(" and (%[1]s or not exists (select from %[2]s t where %[3]s and %[1]s))", own, f.table.Outbox.Table.SQL(), where)
	}
	return where, nil
}

func (f *finder) readRows(ctx context.Context, q rowQuery) ([]*eventRow, error) {
	rd := f.table
	published, err := f.audit.markedRows(rd)
	if err != nil {
		return nil, err
	}

	deadLettered, err := deadletter.For(rd.Outbox).UnpublishedSQL(ctx, rd.Conn, rd.Server)
	if err != nil {
		return nil, err
	}

	discarded := "false"
	if rd.Server.HasPublishedAt {
		discarded = "t." + postgres.Ident(rd.Outbox.Columns.PublishedAt) + " = " + deadletter.DiscardedAt
	}

	count := "1"
	if q.counts {
		count = "count(*) over ()"
	}

	shown := func(mappings ...string) string {
		if q.withoutText {
			return "''"
		}
		return fmt.Sprintf("coalesce(left(%s, %d), '')", cmp.Or(rd.TextSQL("t.", mappings...), "null"), shownText)
	}
	eventID, _, _ := rd.EventKey()
	sql := fmt.Sprintf(`/* walrelay:event-rows */
select %s, t.%s::text, coalesce(t.%s::text, ''), %s, %s, %s, (%s) is true, (%s) is true, (%s) is true, (%s) is true from %s t where %s order by %s limit %d`,
		count, rd.ID, eventID, shown(rd.Outbox.Columns.EventType), shown(rd.Outbox.KeyColumns()...), rd.Micros("t"), rd.Outbox.PendingSQL(rd.Server), published,
		discarded, deadLettered, cmp.Or(q.from, rd.Outbox.Table.SQL()), q.where, q.order, q.limit)

	rows, _ := rd.Conn.Query(ctx, sql, pgx.QueryExecModeExec) // CollectRows returns the error
	found, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (*eventRow, error) {
		e := f.newRow()
		var micros int64
		err := row.Scan(&e.count, &e.RowID, &e.EventID, &e.Type, &e.Key, &micros, &e.pending, &e.published, &e.discarded, &e.deadLettered)
		if micros != 0 && micros != reader.NoTime && (rd.HasCreatedAt() || f.audit.marks.dates(micros)) {
			e.At = time.UnixMicro(micros).UTC()
		}
		return e, err
	})
	if postgres.HasCode(err, postgres.ClassDataException) && !q.withoutText { // as for \u0000 in json, or text without a UTF-8 equivalent
		q.withoutText = true
		return f.readRows(ctx, q)
	}
	return found, rd.ReadError(err)
}

func (f *finder) newRow() *eventRow {
	return &eventRow{Event: Event{Table: f.audit.outbox.Table.String(), Keeps: f.audit.marks.keeps}}
}

// readStates sets the states that PostgreSQL shows. The other events are Unchecked or Excluded, and it returns those.
// Rows must be read first: a dead letter is written before its row is marked or deleted, so none is then missed.
func (f *finder) readStates(ctx context.Context, events []*eventRow) (rest []*eventRow, err error) {
	for _, e := range events {
		if e.State == "" && (e.deadLettered || !f.quick) {
			if err := f.readDeadLetter(ctx, e); err != nil {
				return nil, err
			}
		}

		switch {
		case e.State != "":
		case e.count == 0:
			e.State = NoRow
		case e.discarded:
			e.State = Discarded
		case e.pending && !f.audit.marks.keeps:
			e.State = Pending
		case e.pending, e.published:
			e.State = Unchecked
			rest = append(rest, e)
		default: // it may have been pending when it was inserted, which is all that a stream sees
			e.State = Excluded
			rest = append(rest, e)
		}
	}
	return rest, nil
}

// readDeadLetter sets the state of an event that has an open or discarded dead letter.
func (f *finder) readDeadLetter(ctx context.Context, e *eventRow) error {
	if e.EventID == "" {
		return nil
	}

	found, err := deadletter.For(f.table.Outbox).Find(ctx, f.table.Conn, f.table.Server, e.EventID, f.blocksKeys())
	switch {
	case found.Discarded:
		e.State = Discarded
	case found.Open != nil:
		e.setDeadLetter(found.Open)
	}
	return err
}

func (f *finder) blocksKeys() bool { return f.cfg.Relay.PoisonScope == relay.KeyScope }

func (e *Event) setDeadLetter(open *deadletter.Entry) {
	e.Topic = open.Topic
	e.Request = open.Request
	switch {
	case open.Reason == settle.Poison:
		e.State = DeadLettered
		e.Error = open.Error
		e.Code = open.Code
	case open.Reason == settle.Blocked, open.BlockedBy != "":
		e.State = Blocked
		e.BlockedBy = open.BlockedBy
	default:
		e.State = Paused
	}
}

// searchKafka sets the states of the events that readStates has returned. After an error, some remain as they were.
//
// With RELAY_AFTER_PUBLISH=keep, a row looks the same before and after it is published. An event that is not on Kafka is
// then pending until the slot has passed its commit.
func (f *finder) searchKafka(ctx context.Context, events []*eventRow) error {
	before := make(map[*eventRow]Event)
	for _, e := range events {
		before[e] = e.Event
	}

	if err := f.search(ctx, events); err != nil || !f.audit.marks.keeps {
		return err
	}

	absent := slices.DeleteFunc(slices.Clone(events), func(e *eventRow) bool { return !e.isAbsent() })
	if len(absent) == 0 {
		return nil
	}

	for _, e := range absent {
		topic := e.Topic
		e.Event = before[e]
		e.Topic = topic
	}

	f.audit.o.Line.Set("waiting for the slot", true)
	passed, err := f.awaitSlots(ctx)
	if err != nil {
		return err
	}

	for _, e := range absent {
		if err := f.readDeadLetter(ctx, e); err != nil {
			return err
		}
	}

	absent = slices.DeleteFunc(absent, func(e *eventRow) bool { return e.State != Unchecked })
	err = f.search(ctx, absent)
	for _, e := range absent {
		if !passed && e.isAbsent() {
			e.State = Pending
			e.Notes = before[e].Notes
			e.note("it is not on Kafka, and the slot is lagging: if it is still absent once the slot has caught up, it is missing")
		}
	}
	return err
}

// search audits the rows of the events.
func (f *finder) search(ctx context.Context, events []*eventRow) error {
	if f.quick && len(events) > 0 {
		if err := f.auditRows(ctx, events, newSelectedRows(f.rowsSQL(events), true)); err != nil {
			return err
		}
		events = slices.DeleteFunc(slices.Clone(events), func(e *eventRow) bool { return e.State == OnKafka })
		f.audit.locateTimeout = requestTimeout // Kafka is available
	}

	if len(events) == 0 {
		return nil
	}
	return f.auditRows(ctx, events, newSelectedRows(f.rowsSQL(events), false))
}

// rowsSQL returns the condition that row t is that of one of the events. Another row can have the same row id.
func (f *finder) rowsSQL(events []*eventRow) string {
	rd := f.table
	column, typ, operators := rd.EventKey()
	var all []string
	for _, e := range events {
		same := rd.IDOperators().Equal("t."+rd.ID, rd.RowID(e.RowID))
		if e.EventID != "" {
			same += " and " + operators.Equal("t."+column, postgres.Literal(e.EventID)+"::"+typ)
		}
		all = append(all, same)
	}
	return "(" + strings.Join(all, " or ") + ")"
}

func (f *finder) auditRows(ctx context.Context, events []*eventRow, only *selectedRows) error {
	a := f.audit
	a.only = only
	a.o.Since = slices.MinFunc(events, func(a, b *eventRow) int { return a.At.Compare(b.At) }).At
	a.o.Until = time.Now()
	a.o.Examples = len(events)
	a.report = Report{}
	if a.o.Since.IsZero() {
		a.o.Since = time.Unix(0, 0)
	}

	err := a.auditAll(ctx)
	for _, e := range events {
		if e.State != Excluded {
			e.Topic = only.topics[e.RowID]
		}
	}
	if err != nil {
		return err
	}

	a.report.finish()
	if a.report.Rows < int64(len(events)) && !only.quick {
		return errors.New("the row of an event has changed in the meantime: run the command again")
	}

	for _, e := range events {
		result := e.Event
		result.setResult(&a.report, only)
		switch {
		case only.quick && result.State != OnKafka:
		case e.State != Excluded:
			e.Event = result
		case len(result.Locations) == 0:
			e.note("no record of it was found on Kafka")
		default: // even a mismatch, since the row has changed, and a replay would skip it
			e.State = OnKafka
			e.Topic = only.topics[e.RowID]
			e.Locations = result.Locations
			e.note("its row is neither pending nor published now, but changing a row does not withdraw its event from a stream")
		}
	}
	return nil
}

// setResult takes the finished audit of some rows that include the event's.
func (e *Event) setResult(r *Report, only *selectedRows) {
	find := func(examples []Example) (Example, bool) {
		i := slices.IndexFunc(examples, func(example Example) bool { return example.RowID == e.RowID })
		if i < 0 {
			return Example{}, false
		}
		return examples[i], true
	}

	mismatch, isMismatched := find(r.Examples.Mismatched)
	repeat, isRepeated := find(r.Examples.Repeated)
	_, isMissing := find(r.Examples.Missing)
	at, isFound := only.found[e.RowID]
	switch {
	case isMismatched:
		e.State = Mismatched
		e.Differs = mismatch.Differs
		e.Locations = mismatch.Locations
	case isRepeated:
		e.State = OnKafka
		e.Locations = repeat.Locations
	case isFound:
		e.State = OnKafka
		e.Locations = []Location{at}
	case isMissing:
		e.State = Missing
	default:
		e.State = Unverified
	}

	if e.State != OnKafka {
		e.Notes = slices.Concat(e.Notes, r.Limits, r.Cautions)
	}
}

// awaitSlots reports whether the slots reach the present end of the WAL within confirmWait. A slot that does
// not exist will never deliver the event, so it counts as having passed it.
func (f *finder) awaitSlots(ctx context.Context) (passed bool, err error) {
	if f.table.Server.Standby {
		return false, errors.New("the event is not on Kafka, and only the primary shows whether it is pending: point DATABASE_URL at the primary")
	}

	deadline := time.Now().Add(confirmWait)
	for _, id := range shard.All(f.cfg.Relay.Shards) {
		names := slot.NewShardNames(f.cfg.Replication.Slot, f.cfg.Replication.Publication, id)
		if err := names.Resolve(ctx, f.table.Conn, f.table.Outbox.Table); err != nil {
			return false, err
		}

		s, exists, err := slot.Find(ctx, f.table.Conn, names.Slot())
		if err != nil {
			return false, err
		}

		for end := uint64(s.Confirmed) + s.LagBytes; exists && uint64(s.Confirmed) < end; {
			if s.PID == 0 || time.Now().After(deadline) {
				return false, nil
			}

			if err := timing.Sleep(ctx, 200*time.Millisecond); err != nil {
				return false, err
			}

			s, exists, err = slot.Find(ctx, f.table.Conn, names.Slot())
			if err != nil {
				return false, err
			}
		}
	}

	return true, nil
}
