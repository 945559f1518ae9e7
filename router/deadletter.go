package router

import "walrelay/outbox"

// A DeadLetter describes why an event was dead-lettered. Unknown fields are empty.
type DeadLetter struct {
	Reason   string // "poison", or "behind" if an earlier dead letter blocks its key
	Topic    string // the intended topic
	Code     string // machine-readable error code
	Error    string
	Position string // the value of the position header
}

// FillDeadLetter resets rec and fills it with the copy of ev for the dead-letter topic. The record has
// the native format, plus the headers dead_letter_reason, dead_letter_topic, dead_letter_code and
// dead_letter_error. An invalid headers column is ignored.
//
// If value is false, the payload and the writer's headers are left out and the header
// dead_letter_value is "omitted".
func (rec *Record) FillDeadLetter(topic string, ev *outbox.Event, l DeadLetter, value bool) {
	rec.Reset()
	rec.Topic = topic
	rec.reserve(ev)
	rec.addFixedHeaders(ev)

	for _, h := range [...][2]string{
		{"position", l.Position}, {"dead_letter_reason", l.Reason}, {"dead_letter_topic", l.Topic}, {"dead_letter_code", l.Code}, {"dead_letter_error", l.Error},
	} {
		if h[1] != "" {
			rec.add(h[0], []byte(h[1])) // allocate, because rec.buf is sized for the event only
		}
	}

	if !value {
		rec.add("dead_letter_value", []byte("omitted"))
		return
	}

	rec.Value = rec.copied(ev.Payload)
	own := len(rec.Headers)
	if err := rec.addWriterHeaders(ev.Headers); err != nil {
		rec.Headers = rec.Headers[:own]
	}
}
