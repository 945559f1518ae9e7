package decoder

import (
	"encoding/hex"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/outbox"
)

var binaryKeys = []string{"a\x00b", `a\\b\101`, `\x41`, "\xff\xfe", ""}

func TestByteaKeyOfARow(t *testing.T) {
	columns := []Column{{"id", pgtype.Int8OID}, {"key", pgtype.ByteaOID}, {"body", pgtype.TextOID}}
	for _, payload := range []string{"body", "key"} {
		r, err := NewRows(outbox.Table{Schema: "public", Name: "outbox"}, outbox.Columns{
			ID: "id", EventID: "id", AggregateType: None, AggregateID: "key", EventType: None, Payload: payload,
			Headers: None, Topic: None, PartitionKey: "key", CreatedAt: None, PublishedAt: None,
		}, columns, More{})
		if err != nil {
			t.Fatal(err)
		}

		for _, key := range binaryKeys {
			text := `\x` + hex.EncodeToString([]byte(key))
			ev, err := r.Row([][]byte{[]byte("1"), []byte(text), []byte(key)}[:len(r.Columns())], false)
			if err != nil || ev.PartitionKey == nil || string(ev.Key()) != key || string(ev.Payload) != key {
				t.Errorf("key %q, payload in %s: event %+v, error %v", key, payload, ev, err)
			}
			if payload == "body" && string(ev.AggregateID) != text {
				t.Errorf("key %q has changed the aggregate id to %q", key, ev.AggregateID)
			}
		}
	}
}

func TestByteaKeyOfAMessage(t *testing.T) {
	d := newMessageDecoder(map[string]uint32{"partition_key": pgtype.ByteaOID}, More{})
	decode := func(value string) error {
		_, err := d.Decode(encodeMessage(1, "outbox", `{`+ownFields+`, "payload": 1, "partition_key": `+value+`}`))
		return err
	}

	for _, key := range binaryKeys {
		text := `\x` + hex.EncodeToString([]byte(key))
		err := decode(`"\` + text + `"`)
		if got := d.Event().PartitionKey; err != nil || got == nil || string(got) != key || recordOf(t, d)["partition_key"] != text {
			t.Errorf("key %q: got %q, record %s, error %v", key, got, d.TextRecord(), err)
		}
	}

	if err := decode("null"); err != nil || string(d.Event().Key()) != "42" {
		t.Errorf("NULL: key %q, error %v", d.Event().Key(), err)
	}
	if err := decode(`"plain"`); err == nil || !strings.Contains(err.Error(), "is not bytea") {
		t.Errorf("a key that is not hexadecimal: %v", err)
	}
}

// The dead letter of a message needs the type with which each value was written.
func TestMessageKeyAfterItsTypeHasChanged(t *testing.T) {
	for _, c := range []struct {
		now                 uint32
		then, value, record string
	}{
		{pgtype.ByteaOID, "25", `"\\x41"`, `\x41`},
		{pgtype.TextOID, "17", `"\\x5c783431"`, `\x5c783431`},
	} {
		d := newMessageDecoder(map[string]uint32{"partition_key": c.now}, More{})
		_, err := d.Decode(encodeMessage(1, "outbox", emittedMessage("3802 "+c.then, `"payload":null,"partition_key":`+c.value)))
		if _, marked := recordOf(t, d)[ByteaMarker+"partition_key"]; marked != (c.then == "17") {
			t.Errorf("type %s read as %d: record %s", c.then, c.now, d.TextRecord())
		}
		if record := recordOf(t, d)["partition_key"]; err != nil || record != c.record || string(d.Event().Key()) != `\x41` {
			t.Errorf("type %s read as %d: key %q, record %q, error %v", c.then, c.now, d.Event().Key(), record, err)
		}
	}
}
