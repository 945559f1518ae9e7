package decoder

import (
	"errors"
	"fmt"

	"walrelay/outbox"
)

// RowError reports that one row cannot be decoded. The stream is intact and can continue. An id
// that could not be decoded is zero.
type RowError struct {
	RowID   int64
	EventID outbox.EventID
	Column  string
	Err     error
}

func (e *RowError) Error() string {
	if e.Column == "" { // a logical message is invalid as a whole
		return e.Err.Error()
	}
	return fmt.Sprintf("decode row %d (event %s): column %q: %v", e.RowID, e.EventID, e.Column, e.Err)
}

func (e *RowError) Unwrap() error { return e.Err }

// DeadLetter returns the topic, which is unknown, and the reason code for the dead-letter table.
func (e *RowError) DeadLetter() (topic, code string) { return "", "undecodable" }

// ShapeError reports that a mapped column is missing from the published table or has an unsupported
// type.
type ShapeError struct {
	Table    outbox.Table
	Column   string // the column name as configured
	Variable string // the environment variable that names the column
	Found    string // the column's type or, if it is missing, the published columns
	Want     string // the supported types
	Missing  bool
	optional bool
}

func (e *ShapeError) Error() string {
	if e.Missing {
		return fmt.Sprintf("table %s is published without a column %q (published: %s): add it as %s and include it in any "+
			"publication column list, or map another column with %s",
			e.Table, e.Column, e.Found, e.Want, e.Variable)
	}

	hint := "map another column with " + e.Variable
	if e.optional {
		hint += ", or set it to \"-\" to ignore this optional column"
	}

	return fmt.Sprintf("column %q of table %s is of type %s, but must be %s: change its type, or %s",
		e.Column, e.Table, e.Found, e.Want, hint)
}

// Reasons why a column value cannot be decoded.
var (
	errNull      = errors.New("is NULL, but a value is required")
	errUnsent    = errors.New("its TOAST value was not sent")
	errTooLong   = errors.New("is longer than any value of its type")
	errInteger   = errors.New("is not a 64-bit integer")
	errUUID      = errors.New("is not a uuid")
	errJSON      = errors.New("is not JSON, but is mapped with a JSON path")
	errHex       = errors.New("is not bytea in hex form (bytea_output must be hex)")
	errTimestamp = errors.New("is not a timestamp in ISO form (DateStyle must be ISO)")
)

// MalformedError reports a message that is not valid in pgoutput protocol version 1.
type MalformedError struct {
	Kind   Kind // 0 for an empty message
	offset int  // counts from the kind byte
	What   string
}

func (e *MalformedError) Error() string {
	return fmt.Sprintf("decode %s at byte %d: %s", e.Kind, e.offset, e.What)
}

var errEmpty = &MalformedError{What: "the message is empty"}

func malformed(kind Kind, offset int, what string) error { return &MalformedError{kind, offset, what} }

const trailingBytes = "trailing bytes after the message"

func cutShort(msg []byte) error { return malformed(Kind(msg[0]), len(msg), "the message is truncated") }

// wrongSize returns the error for a message that should have size bytes.
func wrongSize(msg []byte, size int) error {
	if len(msg) < size {
		return cutShort(msg)
	}
	return malformed(Kind(msg[0]), size, trailingBytes)
}
