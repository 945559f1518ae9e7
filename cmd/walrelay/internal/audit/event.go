package audit

import (
	"context"
	"fmt"
	"time"

	"walrelay/config"
	"walrelay/postgres"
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
	Unchecked    EventState = "unchecked" // only in a List: its row counts as published, but Kafka could not be searched
)

// Event describes one event. Fields that do not apply to its state are empty.
type Event struct {
	Table     string     `json:"table"`
	EventID   string     `json:"event_id"`
	State     EventState `json:"state"`
	RowID     string     `json:"row_id,omitempty"`
	Type      string     `json:"event_type,omitempty"`
	Key       string     `json:"key,omitempty"`
	At        time.Time  `json:"at,omitzero"` // created_at, or else published_at
	Topic     string     `json:"topic,omitempty"`
	Locations []Location `json:"places,omitempty"`     // its first records
	Differs   string     `json:"differs,omitempty"`    // mismatched: topic, key, value or partition
	BlockedBy string     `json:"blocked_by,omitempty"` // the event id of the dead letter
	Error     string     `json:"error,omitempty"`      // why it was dead-lettered
	Code      string     `json:"code,omitempty"`       // the kind of that error
	Request   string     `json:"request,omitempty"`    // retry or discard, until a relay applies it
	Notes     []string   `json:"notes,omitempty"`
	Keeps     bool       `json:"-"` // the table is published with RELAY_AFTER_PUBLISH=keep
}

func (e *Event) note(format string, args ...any) {
	e.Notes = append(e.Notes, fmt.Sprintf(format, args...))
}

// isAbsent reports whether Kafka was searched for the event's record in vain.
func (e *Event) isAbsent() bool { return e.State == Missing || e.State == Unverified }

// findEvent reports where an event is, and finds all its records. It ignores the time range of o.
func findEvent(ctx context.Context, o Options, cfg config.Config, id string) (*Event, error) {
	defer o.Line.Clear()

	f, err := openFinder(ctx, o, cfg)
	if err != nil {
		return nil, err
	}
	defer f.table.Close()

	where, err := f.eventIDSQL(ctx, id)
	if err != nil {
		return nil, err
	}

	limited, cancel := postgres.WithTimeout(ctx)
	defer cancel()

	rows, err := f.readRows(limited, rowQuery{where: where, order: "t." + f.table.ID, limit: 1, counts: true})
	if err != nil {
		return nil, err
	}

	e := append(rows, f.newRow())[0]
	e.EventID = id
	if e.count > 1 {
		e.note("%d rows have this event id, and only the first is described", e.count)
	}

	rest, err := f.readStates(ctx, []*eventRow{e})
	if err != nil {
		return nil, err
	}

	if prefix := f.table.MessagePrefix; e.State == NoRow && prefix != "" {
		e.note("events that are written as logical messages with the prefix %q have no row", prefix)
	}
	if e.State != Excluded {
		return &e.Event, f.searchKafka(ctx, rest)
	}

	f.audit.locateTimeout = dialTimeout // the answer must not wait for an outage to end
	if err := f.searchKafka(ctx, rest); err != nil {
		e.note("Kafka could not be searched for its record: %v", err)
	}
	return &e.Event, nil
}
