package simulation

import (
	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/test/pgfake"
)

// Shape describes the outbox schema. The zero value is the table that walrelay creates.
type Shape struct {
	Keys   pgfake.Keys
	Status bool // rows have a status in place of published_at
}

func (s Shape) String() string {
	text := [...]string{"rows with a bigint", "rows with an integer", "rows with a uuid alone", "rows with a text"}[s.Keys]
	if s.Status {
		text += " and a status"
	}
	return text
}

// shape draws a table shape. RELAY_AFTER_PUBLISH=keep does not use a status column.
func (g *generator) shape(after checkpoint.AfterPublish) Shape {
	return Shape{Keys: pgfake.Keys(g.IntN(4)), Status: after != checkpoint.Keep && g.one(2)}
}

// settings adds the relay settings that the shape requires.
func (s Shape) settings(into map[string]string) {
	if s.Keys == pgfake.UUID {
		into["OUTBOX_COLUMN_EVENT_ID"] = "-"
	}
	if s.Status {
		into["OUTBOX_PENDING"] = "status=" + pgfake.Pending
		into["OUTBOX_PUBLISHED"] = "status=" + pgfake.Sent
	}
}

// eventOfRow parses the event id of a row reported by the relay.
func eventOfRow(r checkpoint.Row) outbox.EventID {
	id, _ := outbox.ParseEventID(r.Event())
	return id
}
