package delivery

import (
	"errors"
	"fmt"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres/table"
)

// PoisonError halts the relay at an unpublishable row. All earlier rows are published; neither this
// row nor any later one is confirmed.
type PoisonError struct {
	Row        checkpoint.Row
	Position   outbox.Position
	Err        error
	haltReason string // why the row was not dead-lettered; empty if halting is configured
	Remedy     string // command that discards the event; set by the source's CheckDiscarded

	mayBeRenamed bool // the row lacks a column that identifies it, and haltReason advises undoing a rename
}

func (e *PoisonError) Error() string {
	at := ""
	if e.Position != (outbox.Position{}) {
		at = ", position " + e.Position.String()
	}

	text := fmt.Sprintf("event %s (row %s%s) cannot be published: %v; fix the cause and restart walrelay",
		e.Row.Event(), e.Row.ID(), at, e.Err)
	if e.Row.ID() == "" { // an oversized logical message
		text = fmt.Sprintf("the event at position %s cannot be published: %v; fix the cause and restart walrelay", e.Position, e.Err)
	}
	if errors.Is(e.Err, ErrPayloadUnknown) {
		text += "; copy the payload to that column"
		if e.haltReason == "" {
			text += ", or " + unknownPayloadAdvice
		}
	}
	if e.haltReason != "" {
		text += "; it could not be dead-lettered: " + e.haltReason
	}
	if e.Remedy == "" {
		return text
	}
	if e.mayBeRenamed {
		return text + "; or discard the event, but only if no column was renamed: " + e.Remedy
	}

	return text + "; or discard the event: " + e.Remedy
}
func (e *PoisonError) Unwrap() error { return e.Err }

// PublishError reports a failed produce request. Any record in flight, up to and including Row, may
// or may not be on Kafka. Last is the stream position of Row, if any. If Alone is set, Row was the
// only record in flight and therefore the cause.
type PublishError struct {
	Last  outbox.Position
	Row   checkpoint.Row
	Alone bool
	Err   error
}

func (e *PublishError) Error() string { return fmt.Sprintf("publish: %v", e.Err) }
func (e *PublishError) Unwrap() error { return e.Err }

// unconfirmedError has ended a session before all events that it had sent to Kafka were settled and confirmed.
type unconfirmedError struct{ error }

func (e unconfirmedError) Unwrap() error { return e.error }

// Leaving returns the result of a session or of one of its steps. If that has failed and leaves events to be redelivered,
// IsUnconfirmed recognises the error.
func Leaving(events bool, err error) error {
	if err != nil && events {
		return unconfirmedError{err}
	}
	return err
}

// IsUnconfirmed reports whether an error has left events to be redelivered. Only such an error can fail a shutdown.
func IsUnconfirmed(err error) bool { return errors.As(err, new(unconfirmedError)) }

// ErrPayloadUnknown rejects a streamed row whose payload a migration has not copied to the present column.
var ErrPayloadUnknown = errors.New("is NULL, but the row predates this column and seems to have had its payload in another")

// unknownPayloadAdvice leads out of a configured halt at ErrPayloadUnknown.
const unknownPayloadAdvice = "set RELAY_ON_POISON=dead-letter (with RELAY_AFTER_PUBLISH=keep, " +
	"also RELAY_KEEP_DEAD_LETTERS=true), so that dead-letter show can restore the payload or confirm a tombstone"

// PausedError rejects an event because its topic is paused.
type PausedError struct {
	Topic   string
	program table.Program
}

func (e *PausedError) Error() string {
	return "topic " + e.Topic + " is paused: " + e.program.Command("resume --topic "+e.Topic)
}

// DeadLetter returns the topic and the error code.
func (e *PausedError) DeadLetter() (topic, code string) { return e.Topic, "paused" }

// TooLargeError rejects a row that is too large to read into memory.
type TooLargeError struct{ bytes, Limit int } // bytes is 0 if unknown

func (e *TooLargeError) Error() string {
	size := "payload and headers have"
	if e.bytes > 0 {
		size = fmt.Sprintf("the row has %d bytes,", e.bytes)
	}
	return fmt.Sprintf("%s more than the limit of %d (four times KAFKA_MAX_MESSAGE_BYTES)", size, e.Limit)
}

// DeadLetter returns the error code. The topic is unknown.
func (e *TooLargeError) DeadLetter() (topic, code string) { return "", "too_large" }

// UnsendableError rejects a row that PostgreSQL cannot send, because a value cannot be converted to
// UTF-8 or is too large.
type UnsendableError struct{ Err error }

func (e *UnsendableError) Error() string { return "PostgreSQL cannot send the row: " + e.Err.Error() }
func (e *UnsendableError) Unwrap() error { return e.Err }

// DeadLetter returns the error code. The topic is unknown.
func (e *UnsendableError) DeadLetter() (topic, code string) { return "", "unprintable" }
