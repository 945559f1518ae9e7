package audit

import (
	"context"
	"errors"
	"fmt"
	"slices"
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

// EventState is the answer to the question where an event is.
type EventState string

const (
	NoRow        EventState = "no_row"
	Excluded     EventState = "excluded" // its row is neither pending nor published, as with the status DRAFT
	Pending      EventState = "pending"
	Blocked      EventState = "blocked" // by an earlier dead letter of its key
	DeadLettered EventState = "dead_lettered"
	Paused       EventState = "paused" // it waits in the dead-letter table for its topic
	Discarded    EventState = "discarded"
	OnKafka      EventState = "on_kafka"
	Mismatched   EventState = "mismatched"
	Missing      EventState = "missing"
	Unverified   EventState = "unverified"
)

// Event describes one event. Fields that do not apply to its state are empty.
type Event struct {
	Table     string     `json:"table"`
	EventID   string     `json:"event_id"`
	State     EventState `json:"state"`
	RowID     string     `json:"row_id,omitempty"`
	At        time.Time  `json:"at,omitzero"` // created_at, or else published_at
	Topic     string     `json:"topic,omitempty"`
	Locations []Location `json:"places,omitempty"`     // its first records
	Differs   string     `json:"differs,omitempty"`    // mismatched: topic, key, value or partition
	BlockedBy string     `json:"blocked_by,omitempty"` // the event id of the dead letter
	Error     string     `json:"error,omitempty"`      // why it was dead-lettered
	Request   string     `json:"request,omitempty"`    // retry or discard, until a relay applies it
	Notes     []string   `json:"notes,omitempty"`
	Keeps     bool       `json:"-"` // the table is published with RELAY_AFTER_PUBLISH=keep
}

// confirmWait is how long a healthy slot may take to confirm the end of the WAL.
const confirmWait = 20 * time.Second

// findEvent reports where an event is. It needs Kafka only if PostgreSQL does not show that the event is
// unpublished, so it also works while Kafka is unavailable. It ignores the time range of o.
func findEvent(ctx context.Context, o Options, cfg config.Config, id string) (*Event, error) {
	defer o.Line.Clear()

	a, err := newAudit(o)
	if err != nil {
		return nil, err
	}

	rd, err := reader.Open(ctx, &a.outbox)
	if err != nil {
		return nil, err
	}
	defer rd.Close()

	a.marks, err = a.readMarks(ctx, rd)
	if err != nil {
		return nil, err
	}

	f := &finder{audit: a, cfg: cfg, table: rd, event: Event{Table: a.outbox.Table.String(), EventID: id, Keeps: a.marks.keeps}}
	return &f.event, f.run(ctx)
}

type finder struct {
	audit *audit
	cfg   config.Config
	table *reader.Reader
	event Event
}

// eventRow is the state of the event's row.
type eventRow struct {
	count                         int64 // rows with the event id
	pending, published, discarded bool
}

func (f *finder) run(ctx context.Context) error {
	column, typ, operators := f.table.EventKey()
	id := postgres.Literal(f.event.EventID) + "::" + typ
	if err := f.table.CheckValue(ctx, "event-id", id); err != nil {
		return err
	}

	where := operators.Equal("t."+column, id)
	if own := f.table.Server.Model.OwnSQL("t"); own != "true" { // another broker's row for the same event counts only if there is none of ours
		where += fmt.Sprintf(" and (%[1]s or not exists (select from %[2]s t where %[3]s and %[1]s))", own, f.table.Outbox.Table.SQL(), where)
	}

	// The row is read first. A dead letter is written before its row is marked or deleted, so none is missed.
	row, err := f.readRow(ctx, where)
	if err != nil {
		return err
	}

	unpublished, err := f.readDeadLetter(ctx)
	switch {
	case err != nil:
		return err
	case unpublished:
		return nil
	case row.count == 0:
		f.event.State = NoRow
		if prefix := f.table.MessagePrefix; prefix != "" {
			f.note("events that are written as logical messages with the prefix %q have no row", prefix)
		}
	case row.discarded:
		f.event.State = Discarded
	case f.audit.marks.keeps && (row.pending || row.published):
		return f.searchKept(ctx, where)
	case row.pending:
		f.event.State = Pending
	case row.published:
		return f.search(ctx, where)
	default:
		f.searchExcluded(ctx, where)
	}

	return nil
}

func (f *finder) note(format string, args ...any) {
	f.event.Notes = append(f.event.Notes, fmt.Sprintf(format, args...))
}

func (f *finder) readRow(ctx context.Context, where string) (row eventRow, err error) {
	rd := f.table
	discarded := "false"
	published, err := f.audit.markedRows(rd)
	if err != nil {
		return row, err
	}
	if rd.Server.HasPublishedAt {
		discarded = "t." + postgres.Ident(rd.Outbox.Columns.PublishedAt) + " = " + deadletter.DiscardedAt
	}

	var micros int64
	err = postgres.Query(ctx, rd.Conn, fmt.Sprintf(`/* walrelay:event-row */
select count(*) over (), t.%[1]s::text, %[2]s, (%[3]s) is true, (%[4]s) is true, (%[5]s) is true from %[6]s t where %[7]s order by t.%[1]s limit 1`,
		rd.ID, rd.Micros("t"), rd.Outbox.PendingSQL(rd.Server), published, discarded, rd.Outbox.Table.SQL(), where)).
		Scan(&row.count, &f.event.RowID, &micros, &row.pending, &row.published, &row.discarded)
	if errors.Is(err, pgx.ErrNoRows) {
		return row, nil
	}
	if micros != 0 && micros != reader.NoTime && (rd.HasCreatedAt() || f.audit.marks.dates(micros)) {
		f.event.At = time.UnixMicro(micros).UTC()
	}
	if row.count > 1 {
		f.note("%d rows have this event id, and only the first is described", row.count)
	}

	return row, rd.ReadError(err)
}

// readDeadLetter reports whether the event has an open or discarded dead letter.
func (f *finder) readDeadLetter(ctx context.Context) (unpublished bool, err error) {
	found, err := deadletter.For(f.table.Outbox).Find(ctx, f.table.Conn, f.table.Server, f.event.EventID, f.cfg.Relay.PoisonScope == relay.KeyScope)
	e := &f.event
	open := found.Open
	switch {
	case found.Discarded:
		e.State = Discarded
		return true, err
	case open == nil:
		return false, err
	case open.Reason == settle.Poison:
		e.State = DeadLettered
		e.Error = open.Error
	case open.Reason == settle.Blocked, open.BlockedBy != "":
		e.State = Blocked
		e.BlockedBy = open.BlockedBy
	default:
		e.State = Paused
	}

	e.Topic = open.Topic
	e.Request = open.Request
	return true, nil
}

// search audits the event's row.
func (f *finder) search(ctx context.Context, where string) error {
	a := f.audit
	e := &f.event
	rd := f.table
	a.only = &selectedEvent{where: reader.And(where, rd.IDOperators().Equal("t."+rd.ID, rd.RowID(e.RowID)))}
	a.o.Since = time.Unix(0, 0)
	a.o.Until = time.Now()
	a.o.Examples = 1
	a.report = Report{}

	if !e.At.IsZero() {
		a.o.Since, a.o.Until = e.At, e.At
	}

	if err := a.auditAll(ctx); err != nil {
		return err
	}

	r := &a.report
	r.finish()
	if len(r.Topics) > 0 {
		e.Topic = r.Topics[0].Topic
	}

	switch {
	case r.Mismatched > 0:
		e.State = Mismatched
		e.Differs = r.Examples.Mismatched[0].Differs
		e.Locations = r.Examples.Mismatched[0].Locations
	case r.Repeated > 0:
		e.State = OnKafka
		e.Locations = r.Examples.Repeated[0].Locations
	case r.Found > 0:
		e.State = OnKafka
		e.Locations = []Location{a.only.found}
	case r.Missing > 0:
		e.State = Missing
	case r.Rows == 0:
		return errors.New("the event's row has changed in the meantime: run the command again")
	default:
		e.State = Unverified
	}

	if e.State != OnKafka {
		e.Notes = slices.Concat(e.Notes, r.Limits, r.Cautions)
	}

	return nil
}

// searchExcluded is search for a row that is neither pending nor published. It may have been pending when it was
// inserted, which is all that a stream sees. The event is excluded unless its record is found.
func (f *finder) searchExcluded(ctx context.Context, where string) {
	f.audit.locateTimeout = dialTimeout // the answer must not wait for an outage to end
	f.event.State = Excluded
	before := f.event
	err := f.search(ctx, where)
	found := f.event
	f.event = before

	switch {
	case err != nil:
		f.note("Kafka could not be searched for its record: %v", err)
	case len(found.Locations) == 0:
		f.note("no record of it was found on Kafka")
	default: // even a mismatch, since the row has changed, and a replay would skip it
		f.event.State = OnKafka
		f.event.Topic = found.Topic
		f.event.Locations = found.Locations
		f.note("its row is neither pending nor published now, but changing a row does not withdraw its event from a stream")
	}
}

// searchKept is search for RELAY_AFTER_PUBLISH=keep, with which a row looks the same before and after
// it is published. An event that is not on Kafka is pending until the slot has passed its commit.
func (f *finder) searchKept(ctx context.Context, where string) error {
	before := f.event
	if err := f.search(ctx, where); err != nil {
		return err
	}
	if f.event.State != Missing && f.event.State != Unverified {
		return nil
	}

	before.Topic = f.event.Topic
	f.event = before
	f.audit.o.Line.Set("waiting for the slot", true)

	passed, err := f.awaitSlots(ctx)
	if err != nil {
		return err
	}

	unpublished, err := f.readDeadLetter(ctx)
	if err != nil {
		return err
	}
	if unpublished {
		return nil
	}

	err = f.search(ctx, where)
	if !passed && (f.event.State == Missing || f.event.State == Unverified) {
		f.event.State = Pending
		f.event.Notes = before.Notes
		f.note("it is not on Kafka, and the slot is lagging: if it is still absent once the slot has caught up, it is missing")
	}

	return err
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

// selectedEvent restricts an audit to one published row.
type selectedEvent struct {
	where   string // SQL condition on the alias t
	id, key uint64 // hashes of its event id and record key
	found   Location
}

// concerns reports whether a record can be the event's, or can have superseded it. e may be nil.
func (e *selectedEvent) concerns(id, key uint64) bool {
	return e == nil || id == e.id || key != noKey && key == e.key
}
