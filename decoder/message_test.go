package decoder

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/outbox"
)

const (
	messageLSN = 0x1_0000_00A0
	messageID  = "0198c5a1-0000-7000-8000-000000000001"
	ownFields  = `"event_id": "` + messageID + `", "aggregate_type": "Order", "aggregate_id": "42", "event_type": "Created"`
)

// newMessageDecoder returns a decoder for the default table, with other types for the given columns.
func newMessageDecoder(types map[string]uint32, more More) *Decoder {
	var columns []Column
	for _, c := range nativeColumns() {
		columns = append(columns, Column{c.name, c.oid})
	}

	for _, name := range slices.Sorted(maps.Keys(types)) {
		if indexOf(columns, name) < 0 {
			columns = append(columns, Column{Name: name})
		}
		columns[indexOf(columns, name)].TypeOID = types[name]
	}

	d := newDecoder(4096)
	d.Read(more)
	d.ReadMessages("outbox", columns, 64)
	d.begin.CommitTime = time.Date(2026, 1, 2, 3, 4, 5, 6000, time.UTC)
	return d
}

func encodeMessage(flags byte, prefix, content string) []byte {
	b := append(append(binary.BigEndian.AppendUint64([]byte{'M', flags}, messageLSN), prefix...), 0)
	return append(binary.BigEndian.AppendUint32(b, uint32(len(content))), content...)
}

func recordOf(tb testing.TB, d *Decoder) (values map[string]string) {
	tb.Helper()
	if err := json.Unmarshal(d.TextRecord(), &values); err != nil {
		tb.Fatalf("record %q: %v", d.TextRecord(), err)
	}
	return values
}

func TestMessageBecomesAnEvent(t *testing.T) {
	d := newMessageDecoder(nil, More{})
	content := ` {"id": "ignored", "event_id": "` + strings.ToUpper(messageID) + `", "aggregate_type": "Order", "aggregate_id": "gr\u00f6\u00dfe",
		"event_type": "Created", "payload": {"b" :1.50, "a":"\u0000"}, "headers": {"k": "v"}, "topic": null, "partition_key": null,
		"published_at": "2020-01-01T00:00:00Z", "other": [1]} `
	if _, err := d.Decode(encodeMessage(1, "outbox", content)); err != nil {
		t.Fatal(err)
	}

	ev := d.Event()
	if ev.RowID != messageLSN || ev.ID.String() != messageID || string(ev.AggregateID) != "größe" || string(ev.Payload) != `{"b" :1.50, "a":"\u0000"}` ||
		string(ev.Headers) != `{"k": "v"}` || ev.Topic != nil || ev.Published || !ev.CreatedAt.Equal(d.begin.CommitTime) || ev.Size != len(content) {
		t.Errorf("unexpected event %s", describeEvent(ev))
	}
	if got := recordOf(t, d); got["payload"] != string(ev.Payload) || got["created_at"] != "2026-01-02 03:04:05.000006+00" || got[MessageMarker] != "" {
		t.Errorf("unexpected record %v", got)
	}
}

func TestMessageValuesTakeTheTextFormat(t *testing.T) {
	for _, c := range []struct {
		oid        uint32
		json, want string
	}{
		{pgtype.TextOID, `""`, ""},
		{pgtype.TextOID, `-4.20`, "-4.20"},
		{pgtype.BoolOID, `true`, "t"},
		{pgtype.Int4OID, `-7`, "-7"},
		{pgtype.Int8OID, `"+007"`, "7"},
		{pgtype.NumericOID, `1.50`, "1.50"},
		{pgtype.ByteaOID, `"\\x00ff"`, `\x00ff`},
		{pgtype.TextArrayOID, `"{a,b}"`, "{a,b}"},
		{pgtype.TimestamptzOID, `"2026-01-02T03:04:05.123456789+01:00"`, "2026-01-02 02:04:05.123456+00"},
		{pgtype.TimestampOID, `"2026-01-02T03:04:05"`, "2026-01-02 03:04:05"},
	} {
		d := newMessageDecoder(map[string]uint32{"extra": c.oid}, More{Columns: []string{"extra"}})
		if _, err := d.Decode(encodeMessage(1, "outbox", `{`+ownFields+`, "extra": `+c.json+`}`)); err != nil {
			t.Fatalf("%s: %v", c.json, err)
		}
		if got := d.Event().Columns[0].Text; got == nil || string(got) != c.want || recordOf(t, d)["extra"] != c.want {
			t.Errorf("%s: got %q and the record %s, want %q", c.json, got, d.TextRecord(), c.want)
		}
	}
}

func TestMessagePayloadOfEachType(t *testing.T) {
	for _, c := range []struct {
		oid        uint32
		json, want string
	}{
		{pgtype.JSONOID, `"a"`, `"a"`},
		{pgtype.TextOID, `"a"`, `a`},
		{pgtype.TextOID, `{"a" : 1}`, `{"a" : 1}`},
		{pgtype.ByteaOID, `"\\x00ff"`, "\x00\xff"},
	} {
		d := newMessageDecoder(map[string]uint32{"payload": c.oid}, More{})
		if _, err := d.Decode(encodeMessage(1, "outbox", `{`+ownFields+`, "payload": `+c.json+`}`)); err != nil || string(d.Event().Payload) != c.want {
			t.Errorf("%s: payload %q and error %v, want %q", c.json, d.Event().Payload, err, c.want)
		}
		if got := recordOf(t, d)["payload"]; c.oid == pgtype.ByteaOID && got != `\x00ff` {
			t.Errorf("the record has the payload %q", got)
		}
	}
}

var invalidMessages = []struct{ content, problem, key string }{
	{``, "not a JSON object", ""},
	{`[1]`, "not a JSON object", ""},
	{`{` + ownFields + `, "payload": {"a": `, "not a JSON object", "42"},
	{`{` + ownFields + `} x`, "not a JSON object", "42"},
	{`{` + ownFields + `,}`, "not a JSON object", "42"},
	{`{"aggregate_id": "42"}`, "needs an event id", "42"},
	{`{` + ownFields + `, "event_id": "7"}`, "is not a uuid", "42"},
	{`{"event_type": [], "event_id": "` + messageID + `", "partition_key": "p"}`, `"event_type": is not a JSON string`, "p"},
	{`{` + ownFields + `, "event_type": null}`, `"event_type": is NULL`, "42"},
	{`{` + ownFields + `, "created_at": "yesterday"}`, "is not a timestamp such as", "42"},
	{`{` + ownFields + `, "body": {}}`, `is missing, and the message has a field that is not a column: "body"`, "42"},
	{`{"aggregate_id": 42}`, "needs an event id", "42"},
	{`{` + ownFields + `, "topic": "a\u0000"}`, `\u0000`, "42"},
	{`{` + ownFields + ", \"payload\": \"\xff\"}", "not valid UTF-8", "42"},
	{`{` + ownFields + ", \"partition_key\": \"\xff\"}", "not valid UTF-8", "42"},
	{`{` + ownFields + "}\x00", "not a JSON object", "42"},
}

func TestInvalidMessageKeepsItsBytesAndItsKey(t *testing.T) {
	for _, c := range invalidMessages {
		d := newMessageDecoder(nil, More{})
		_, err := d.Decode(encodeMessage(1, "outbox", c.content))
		if !errors.As(err, new(*RowError)) || !strings.Contains(err.Error(), c.problem) || string(d.Event().Key()) != c.key {
			t.Errorf("%q: error %v and key %q, want %q and %q", c.content, err, d.Event().Key(), c.problem, c.key)
			continue
		}
		checkDeadLetter(t, d, c.content)
	}
}

// checkDeadLetter requires that PostgreSQL can store the record of an invalid message, with its content.
func checkDeadLetter(t *testing.T, d *Decoder, content string) {
	t.Helper()
	got, want := recordOf(t, d), content
	if !utf8.ValidString(content) || strings.Contains(content, "\x00") {
		want = string(appendHex(nil, []byte(content)))
	}
	id, valid := outbox.ParseEventID(got["event_id"])
	if got[MessageMarker] != want || got["payload"] != "" || !valid || id != d.Event().ID || id == (outbox.EventID{}) || got["event_type"] != "" {
		t.Errorf("%q: unexpected record %q", content, got)
	}
}

func TestMessageNestingIsLimited(t *testing.T) {
	for depth, valid := range map[int]bool{9_999: true, 10_000: false} {
		d := newMessageDecoder(nil, More{})
		d.rowLimit = 0
		_, err := d.Decode(encodeMessage(1, "outbox", `{`+ownFields+`, "payload": `+strings.Repeat("[", depth)+strings.Repeat("]", depth)+`}`))
		if (err == nil) != valid {
			t.Errorf("a payload of %d levels: %v", depth, err)
		}
	}
}

func TestOnlyTransactionalMessagesWithThePrefixAreEvents(t *testing.T) {
	d := newMessageDecoder(nil, More{})
	content := `{` + ownFields + `, "payload": "` + strings.Repeat("x", 5000) + `"}`
	for _, c := range []struct {
		flags          byte
		prefix         string
		event, ignored bool
	}{{1, "outbox", true, false}, {0, "outbox", false, true}, {1, "outbox2", false, false}, {0, "out", false, false}} {
		msg := encodeMessage(c.flags, c.prefix, content)
		for name, decode := range map[string]func() (Kind, error){
			"buffered": func() (Kind, error) { return d.Decode(msg) },
			"streamed": func() (Kind, error) { return d.DecodeLarge(bytes.NewReader(msg), len(msg)) },
		} {
			_, err := decode()
			if (d.Event() != nil) != c.event || d.IgnoredMessage() != c.ignored || (err != nil) != c.event {
				t.Errorf("%s %+v: event %v, ignored %v, error %v", name, c, d.Event() != nil, d.IgnoredMessage(), err)
			}
			if c.event && (!strings.Contains(err.Error(), "more than the limit of 4096") || d.Event().Size != len(content) || d.TextRecord() != nil) {
				t.Errorf("%s: an oversized message has the error %v and the record %q", name, err, d.TextRecord())
			}
		}
	}
}

func TestMessageDoesNotAllocate(t *testing.T) {
	d := newMessageDecoder(nil, More{})
	msg := encodeMessage(1, "outbox", `{`+ownFields+`, "payload": {"a": [1, "b"]}}`)
	if n := testing.AllocsPerRun(100, func() { _, _ = d.Decode(msg) }); n > 0 || d.Event() == nil {
		t.Errorf("%v allocations per message", n)
	}
}

// FuzzMessageContent compares the parser with encoding/json, and requires a storable record for any content.
func FuzzMessageContent(f *testing.F) {
	f.Add(`{` + ownFields + `, "payload": {"a": [1, null]}, "headers": {}, "topic": "\ud83d\ude00", "created_at": "2026-01-02T03:04:05Z"}`)
	f.Add(emittedMessage("3802", `"payload": [1]`))
	f.Add(`{` + ownFields + `, "event_id": "00000000-0000-0000-0000-000000000000"}`)

	for _, c := range invalidMessages {
		f.Add(c.content)
	}

	d := newMessageDecoder(nil, More{})
	d.rowLimit = 0
	f.Fuzz(func(t *testing.T, content string) {
		_, err := d.Decode(encodeMessage(1, "outbox", content))
		for _, value := range recordOf(t, d) {
			if strings.Contains(value, "\x00") {
				t.Fatalf("PostgreSQL cannot store %q", value)
			}
		}
		if err != nil {
			checkDeadLetter(t, d, content)
			return
		}

		var fields map[string]json.RawMessage
		if err := json.Unmarshal([]byte(content), &fields); err != nil {
			t.Fatalf("accepted invalid JSON: %v", err)
		}
		if strings.HasPrefix(content, layoutStart) {
			return // its values depend on the types that it declares
		}

		var key string
		ev := d.Event()
		payload := fields["payload"]
		if string(payload) == "null" {
			payload = nil
		}
		if json.Unmarshal(fields["aggregate_id"], &key) != nil {
			key = string(fields["aggregate_id"]) // a number
		}
		if key != string(ev.AggregateID) || !bytes.Equal(payload, ev.Payload) || ev.ID == (outbox.EventID{}) {
			t.Fatalf("unexpected event %s", describeEvent(ev))
		}
	})
}
