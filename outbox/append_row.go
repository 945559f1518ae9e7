package outbox

import (
	"crypto/rand"
	"database/sql/driver"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgtype"
)

// fields holds a draft's column values in the order of Appender.names. The values after the payload
// are optional and nil if unset.
type fields [8]any

const (
	payloadField = 4
	headersField = 5
	keyField     = 6
)

func (a *Appender) names() [len(fields{})]string {
	c := &a.columns
	return [...]string{c.EventID, c.AggregateType, c.AggregateID, c.EventType, c.Payload, c.Headers, c.PartitionKey, c.Topic}
}

// fieldNames has the names in Columns of the values of fields.
var fieldNames = [len(fields{})]string{"EventID", "AggregateType", "AggregateID", "EventType", "Payload", "Headers", "PartitionKey", "Topic"}

// isColumn reports whether a mapping is a whole column, and neither "-" nor a field of a JSON column.
func isColumn(mapping string) bool { return mapping != "-" && !strings.Contains(mapping, ".") }

// checkRequiredColumns rejects the mappings that the relay can read, but with which every INSERT would fail.
func (a *Appender) checkRequiredColumns() error {
	names := a.names()
	for i, name := range names[:payloadField+1] {
		if !isColumn(name) {
			return fmt.Errorf("the field Columns.%s is %q, but an Appender needs a column for that value: add one to the table, "+
				"or write the rows with your own INSERT; if you only call Emit, leave Columns empty", fieldNames[i], name)
		}
		if first := slices.Index(names[:], name); first < i {
			return fmt.Errorf("the fields Columns.%s and Columns.%s are both %q, but an Appender needs a column for each", fieldNames[first], fieldNames[i], name)
		}
	}
	return nil
}

// tableRow is row for an INSERT, which also needs a column for each optional value that is set.
func (a *Appender) tableRow(d Draft, trace map[string]string) (fields, EventID, error) {
	row, id, err := a.row(d, trace)
	if err != nil {
		return row, id, err
	}

	names := a.names()
	for i := payloadField + 1; i < len(row); i++ {
		if row[i] != nil && !isColumn(names[i]) {
			return row, id, fmt.Errorf("the event has a value for Columns.%s, but %q is not a column", fieldNames[i], names[i])
		}
	}

	return row, id, nil
}

// row validates and encodes a draft. An error here does not abort the caller's transaction.
func (a *Appender) row(d Draft, trace map[string]string) (row fields, id EventID, err error) {
	if d.AggregateType == "" || d.AggregateID == "" || d.EventType == "" {
		return row, id, errors.New("aggregate type, aggregate id and event type are required")
	}

	payload, err := a.payload(d.Payload)
	if err != nil {
		return row, id, fmt.Errorf("marshal payload: %w", err)
	}

	id = d.ID
	if id == (EventID{}) {
		id = newEventID(time.Now())
	}

	row = fields{id.String(), d.AggregateType, d.AggregateID, d.EventType, payload}
	if headers := d.Headers; len(headers)+len(trace) > 0 {
		if len(trace) > 0 {
			headers = maps.Clone(trace)
			maps.Copy(headers, d.Headers)
		}
		text, _ := json.Marshal(headers) // cannot fail for strings
		row[headersField] = string(text)
	}

	if d.PartitionKey != "" {
		row[keyField] = d.PartitionKey
	}
	if d.Topic != "" {
		row[7] = d.Topic
	}

	return row, id, nil
}

// payload encodes v. JSON is returned as a string, which every driver writes unchanged to json,
// jsonb and text columns.
func (a *Appender) payload(v any) (any, error) {
	switch v := v.(type) {
	case nil, string, []byte:
		return v, nil
	case json.RawMessage:
		if v == nil {
			return nil, nil
		}
		return string(v), nil
	}

	if a.marshal != nil {
		bytes, err := a.marshal(v)
		if bytes == nil {
			bytes = []byte{} // an empty message is not a tombstone
		}
		return bytes, err
	}

	text, err := json.Marshal(v)
	return string(text), err
}

// payloadArgument returns the parameter of an INSERT for an encoded payload.
func payloadArgument(payload any) any {
	if text, ok := payload.(string); ok {
		return payloadText(text)
	}
	return payload
}

// payloadText is a string that pgx also writes unchanged to a bytea column. PostgreSQL would parse
// backslashes in a plain string as bytea escapes.
type payloadText string

func (p payloadText) BytesValue() ([]byte, error) { return []byte(p), nil }
func (p payloadText) TextValue() (pgtype.Text, error) {
	return pgtype.Text{String: string(p), Valid: true}, nil
}
func (p payloadText) Value() (driver.Value, error) { return string(p), nil }

// newEventID returns a version 7 UUID (RFC 9562). It is time-ordered, which keeps index inserts
// local.
func newEventID(now time.Time) EventID {
	var id EventID
	rand.Read(id[:])
	binary.BigEndian.PutUint64(id[:8], uint64(now.UnixMilli())<<16|uint64(id[6])<<8|uint64(id[7]))
	id[6] = id[6]&0x0f | 0x70
	id[8] = id[8]&0x3f | 0x80
	return id
}
