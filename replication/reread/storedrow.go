package reread

import (
	"bytes"
	"slices"

	"walrelay/decoder"
	"walrelay/outbox"
	"walrelay/postgres/state"
)

// storedRow is the table's version of a streamed row.
type storedRow struct {
	event *outbox.Event // nil if the table has none
	fault *decoder.RowError
	xmin  uint32

	unknown      bool // the inserting transaction is not visible yet, or the query was refused
	pending      bool
	large        bool // its payload was not read
	sameXID      bool // that transaction has written this version, outside a savepoint
	laterCommand bool // the transaction that has written this version had written before
	commandLost  bool // that is unknown, because an update that was rolled back, such as the dry run, resets cmin
}

// difference is how a storedRow relates to the streamed event.
type difference uint8

const (
	rowMatches difference = iota
	rowRemoved
	rowCleared          // its payload was erased, so the streamed one is the event
	rowEditedLater      // a later transaction has changed it
	rowPossiblyFilledIn // it is published as a poll would publish it, but says nothing about its type
	rowFilledIn
)

// circumstances is what else classify needs to know.
type circumstances struct {
	backlog      bool // later transactions have had time to edit the row
	habit        state.Habit
	typeComplete bool // an event of the type has matched its row, and none has raised a doubt
	typeFilledIn bool
	rowLimit     int // a larger event has no Payload
}

// classify compares the row with the streamed event. A savepoint has its own transaction id, so SQL can tell it from a later
// transaction only if the update was that one's first write. For a complete type, it counts as a later transaction. For
// other types, the table's habit decides in a backlog.
func (r storedRow) classify(streamed *outbox.Event, fault *decoder.RowError, c circumstances) difference {
	switch {
	case r.event == nil:
		return rowRemoved
	case (r.fault == nil) == (fault == nil) && sameEvent(r.event, streamed):
		return rowMatches
	}

	empty := !r.large && isEmpty(r.event.Payload)
	hadContent := !isEmpty(streamed.Payload) || streamed.Size > c.rowLimit
	if r.sameXID {
		switch {
		case !empty, c.habit == state.FillsIn: // there, even a payload with content may have been a placeholder
			return rowFilledIn
		case hadContent:
			return rowCleared
		case r.event.Payload == nil && streamed.Payload != nil: // a service that clears every payload does this too
			return rowPossiblyFilledIn
		}
		return rowFilledIn
	}

	samePayload := !r.large && sameValue(r.event.Payload, streamed.Payload)
	completeBacklog := c.backlog && c.habit == state.InsertsComplete
	switch {
	case empty && !samePayload:
		return rowCleared
	case !r.pending, empty: // an erasure can change the key of an event that has no payload
		return rowEditedLater
	case c.typeComplete, completeBacklog && hadContent && !samePayload:
		return rowEditedLater
	case r.laterCommand && completeBacklog: // no content is lost, but a job may have done it
		return rowPossiblyFilledIn
	case r.laterCommand:
		return rowFilledIn
	case r.commandLost, c.typeFilledIn:
		return rowPossiblyFilledIn
	}
	return rowEditedLater
}

// looksLikeDraft reports whether a payload is one with which ORMs insert a row. NULL is a tombstone.
func looksLikeDraft(payload []byte) bool { return string(payload) == "{}" || string(payload) == "null" }

func isEmpty(payload []byte) bool { return len(payload) == 0 || looksLikeDraft(payload) }

func sameValue(a, b []byte) bool { return bytes.Equal(a, b) && (a == nil) == (b == nil) }

func sameEvent(a, b *outbox.Event) bool {
	return sameValue(a.Payload, b.Payload) && sameValue(a.Headers, b.Headers) &&
		sameValue(a.AggregateType, b.AggregateType) && sameValue(a.AggregateID, b.AggregateID) && sameValue(a.EventType, b.EventType) &&
		sameValue(a.Topic, b.Topic) && sameValue(a.PartitionKey, b.PartitionKey) && a.CreatedAt.Equal(b.CreatedAt) &&
		slices.EqualFunc(a.Columns, b.Columns, func(x, y outbox.Value) bool { return sameValue(x.Text, y.Text) })
}
