package inbox

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/outbox/identity"
)

// deadLetter is a row of inbox_dead_letter.
type deadLetter struct {
	rowID int64
	id    string // the event's id, or topic/partition/offset if it had no valid id
	event Event
	// failed is false if the event is stored only because its key was blocked.
	failed bool
	// These times are from the database's clock.
	storedAt, readAt time.Time
}

// storeDeadLetter dead-letters e under id, unless another instance has handled it.
func (in *Inbox[Tx]) storeDeadLetter(ctx context.Context, e Event, id, reason string) error {
	return in.begin(ctx, func(tx Tx) error {
		stop := in.warnIfWaiting(id, e.Topic)
		defer stop()

		var one int
		err := in.call(ctx, tx, &one, in.calls.setAside, in.consumer, id, e.Topic, encodeKey(e.Key), e.Payload, encodeHeaders(e.Headers), validText(reason))
		if err != nil {
			return fmt.Errorf("dead-letter event %s: %w", id, explain(err))
		}
		return nil
	})
}

var partitionAndOffset = regexp.MustCompile(`^/\d+/\d+$`)

// nextDeadLetter returns the first dead letter whose row id is above after and whose key has no
// earlier dead letter. If there is none, it returns the driver's ErrNoRows.
func (in *Inbox[Tx]) nextDeadLetter(ctx context.Context, after int64) (l deadLetter, err error) {
	var key, headers *string
	var reason string
	r := &kgo.Record{Partition: -1, Offset: -1}
	err = in.begin(ctx, func(tx Tx) error {
		return in.row(ctx, tx, in.calls.next, in.consumer, after).Scan(&l.rowID, &l.id, &r.Topic, &key, &r.Value, &headers, &reason, &l.storedAt, &l.readAt)
	})
	if err != nil {
		return l, explain(err)
	}

	l.failed = !strings.Contains(reason, "claim: "+ErrWaits.Error())
	r.Key = decodeKey(key)
	r.Headers = decodeHeaders(headers)

	// inbox_set_aside adds this suffix if two outboxes use the same id.
	l.id = strings.TrimSuffix(l.id, "#from:"+cmp.Or(string(identity.Header(r, identity.SourceHeader)), r.Topic))

	// Detect relies on the order of the headers, which jsonb does not preserve. Prefer the format
	// in which the record's event id equals the stored id.
	format := identity.Detect(r)
	for _, f := range []identity.Format{identity.CloudEvents, identity.Native} {
		if string(f.Read(r).ID) == l.id {
			format = f
		}
	}

	l.event = fromRecord(r, format)
	if !partitionAndOffset.MatchString(strings.TrimPrefix(l.id, r.Topic)) {
		l.event.ID = l.id
	}
	return l, nil
}

// hexPrefix starts a stored key that is hex-encoded because it is not valid PostgreSQL text.
const hexPrefix = `\x`

func encodeKey(key []byte) *string {
	if key == nil {
		return nil
	}

	text := string(key)
	if validText(text) != text || strings.HasPrefix(text, hexPrefix) {
		text = hexPrefix + hex.EncodeToString(key)
	}
	return &text
}

func decodeKey(text *string) []byte {
	if text == nil {
		return nil
	}

	if digits, found := strings.CutPrefix(*text, hexPrefix); found {
		if key, err := hex.DecodeString(digits); err == nil {
			return key
		}
	}
	return []byte(*text)
}

func encodeHeaders(headers map[string]string) string {
	valid := make(map[string]string, len(headers))
	for name, value := range headers {
		valid[validText(name)] = validText(value)
	}
	text, _ := json.Marshal(valid) // cannot fail for strings
	return string(text)
}

// decodeHeaders accepts any JSON, because consumers in other languages write dead letters too.
func decodeHeaders(text *string) (headers []kgo.RecordHeader) {
	var fields map[string]json.RawMessage
	if text == nil || json.Unmarshal([]byte(*text), &fields) != nil {
		return nil
	}

	for name, value := range fields {
		var s string
		if json.Unmarshal(value, &s) == nil {
			value = []byte(s)
		}
		headers = append(headers, kgo.RecordHeader{Key: name, Value: value})
	}

	return headers
}

// validText replaces what PostgreSQL rejects in text: invalid UTF-8 and NUL bytes.
func validText(s string) string {
	return strings.ReplaceAll(strings.ToValidUTF8(s, "\uFFFD"), "\x00", "\uFFFD")
}
