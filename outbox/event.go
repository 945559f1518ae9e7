// Package outbox appends events to the outbox table, in the transaction of the change that they describe:
//
//	events, err := outbox.NewAppender(outbox.Config{})
//	err = pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
//		_, err := events.Append(ctx, tx, outbox.Draft{AggregateType: "Order", AggregateID: "42", EventType: "OrderPlaced", Payload: order})
//		return err
//	})
//
// It also describes that table and its events. Users may rely on all of it.
package outbox

import (
	"encoding/hex"
	"time"

	"github.com/jackc/pglogrepl"
)

// EventID is an event's UUID. Consumers deduplicate by it, and the relay uses it with the row id to
// identify a row.
type EventID [16]byte

// ParseEventID parses a UUID in 8-4-4-4-12 form. It accepts upper case, which a text column may
// hold.
func ParseEventID[T ~string | ~[]byte](text T) (id EventID, ok bool) {
	if len(text) != 36 || text[8] != '-' || text[13] != '-' || text[18] != '-' || text[23] != '-' {
		return id, false
	}

	var invalid byte
	for i, at := range uuidBytes {
		high := hexDigits[text[at]]
		low := hexDigits[text[at+1]]
		invalid |= high | low
		id[i] = high<<4 | low
	}

	if invalid > 15 {
		return EventID{}, false
	}

	return id, true
}

// String prints the id as PostgreSQL prints a uuid: lower case, 8-4-4-4-12.
func (id EventID) String() string { return string(id.Append(nil)) }

// Append appends the 36 characters of the id to dst.
func (id EventID) Append(dst []byte) []byte {
	dst = hex.AppendEncode(dst, id[0:4])
	dst = append(dst, '-')
	dst = hex.AppendEncode(dst, id[4:6])
	dst = append(dst, '-')
	dst = hex.AppendEncode(dst, id[6:8])
	dst = append(dst, '-')
	dst = hex.AppendEncode(dst, id[8:10])
	dst = append(dst, '-')
	return hex.AppendEncode(dst, id[10:16])
}

// Position locates an insert in the replication stream. It is not an event identity: polled events
// have none, and a restored database can reuse positions. Deduplicate by event id.
type Position struct {
	Timeline int32         // the server's timeline; 0 if the event was not streamed
	LSN      pglogrepl.LSN // start of the commit record of its transaction (Begin's final LSN)
	Ordinal  uint32        // zero-based index among the transaction's streamed inserts, of any table, and published messages
}

// Append appends the position as timeline/LSN/ordinal in fixed-width hexadecimal (8/16/8 digits), so
// that positions of one timeline compare as strings.
func (p Position) Append(dst []byte) []byte {
	dst = appendHex(dst, uint64(uint32(p.Timeline)), 8)
	dst = append(dst, '/')
	dst = appendHex(dst, uint64(p.LSN), 16)
	dst = append(dst, '/')
	return appendHex(dst, uint64(p.Ordinal), 8)
}

// Before compares two positions of one timeline.
func (p Position) Before(q Position) bool {
	return p.LSN < q.LSN || p.LSN == q.LSN && p.Ordinal < q.Ordinal
}

func (p Position) String() string { return string(p.Append(nil)) }

// appendHex appends the lowest width hexadecimal digits of v.
func appendHex(dst []byte, v uint64, width int) []byte {
	for shift := 4 * (width - 1); shift >= 0; shift -= 4 {
		dst = append(dst, "0123456789abcdef"[v>>shift&15])
	}
	return dst
}

// Event is one outbox row, with its values exactly as PostgreSQL sent them.
//
// Every byte slice aliases the read buffer and is valid only until the source reads the next row;
// copy it to retain it. A nil slice is SQL NULL or a missing column, unlike an empty slice.
type Event struct {
	RowID         int64   // 0 if the row id is not an integer
	ID            EventID // zero if the event id is not a UUID
	IDText        []byte  // the event id as text; nil if ID holds it
	Ref           []byte  // the encoded row key, if RowID and ID do not identify the row
	AggregateType []byte
	AggregateID   []byte
	EventType     []byte
	PartitionKey  []byte
	Topic         []byte
	Payload       []byte
	Headers       []byte    // JSON text of an object
	CreatedAt     time.Time // UTC; zero if the column is NULL or missing
	Published     bool      // the row is not pending and must not be published
	Columns       []Value   // additional columns, in the order that the router requested
	PayloadType   uint32    // OID of the payload's type, or of a domain's base type
	Position      Position
	Size          int // row size in bytes; Payload is nil if it exceeds the decoder's limit

	// KeyUnread and TopicUnread are set if a value that may determine the record key or the topic is
	// nil because it could not be read: it is in an oversized column, or in invalid JSON.
	KeyUnread, TopicUnread bool

	Definitions *Definitions   // nil unless the router requested WithDefinitions
	Zone        *time.Location // of the dates and timestamps without a time zone in Columns; nil is UTC
}

// Value is the value of a column, or of a field in a JSON column.
type Value struct {
	Text []byte // text format, with JSON strings unquoted; nil if NULL or missing
	Type uint32 // OID of the (base) type; json or jsonb for a field that is not a string
}

// Key returns the partition key, or else the aggregate id. That is the record key in every format
// except debezium; see router.Router.Key.
func (ev *Event) Key() []byte {
	if ev.PartitionKey != nil {
		return ev.PartitionKey
	}
	return ev.AggregateID
}

// uuidBytes holds the offset of each byte's digits in the text form of a UUID.
var uuidBytes = [16]byte{0, 2, 4, 6, 9, 11, 14, 16, 19, 21, 24, 26, 28, 30, 32, 34}

// hexDigits holds the value of each hexadecimal digit, and 0xff for every other byte.
var hexDigits = func() (values [256]byte) {
	for c := range values {
		values[c] = 0xff
	}

	for value, c := range []byte("0123456789abcdef") {
		values[c] = byte(value)
	}

	for value, c := range []byte("ABCDEF") {
		values[c] = byte(value) + 10
	}
	return values
}()
