package decoder

import (
	"encoding/json"
	"reflect"
	"testing"
)

// Record includes every column in a form that PostgreSQL can read back.
func TestRecord(t *testing.T) {
	columns := append(nativeColumns(), column{`odd "name"`, 1009}, column{"blob", 17})
	columns[5].oid = 17 // the payload, which is decoded in place
	fields := append(nativeText(), text(`{"a,b",NULL}`), text(`\x00ff`))
	fields[5] = text(`\x226869225c`)
	fields[4] = text("tab\t\"quote\" \\ ü")
	fields[3] = null()
	fields[colTopic] = null()
	d := newDecoder(0)
	if _, err := d.Decode(encodeRelation(7, "public", "outbox", columns)); err != nil {
		t.Fatal(err)
	}
	if d.TextRecord() != nil {
		t.Error("there is a record before the first row")
	}
	if _, err := d.Decode(encodeInsert(7, fields)); err == nil {
		t.Error("no error, although the aggregate id is NULL")
	}

	var got map[string]any
	if err := json.Unmarshal(d.TextRecord(), &got); err != nil {
		t.Fatalf("%v: %s", err, d.TextRecord())
	}

	want := map[string]any{
		"id": "42", "event_id": exampleUUID, "aggregate_type": "order", "aggregate_id": nil, "event_type": "tab\t\"quote\" \\ ü", "payload": `\x226869225c`,
		"headers": string(fields[colHeaders].data), "topic": nil, "partition_key": "k", "created_at": "2026-11-30 10:00:00.123456+00", "published_at": nil,
		`odd "name"`: `{"a,b",NULL}`, "blob": `\x00ff`,
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got  %v\nwant %v", got, want)
	}

	for name, f := range map[string]field{"unsent": unsent(), "no UTF-8": text("\xff")} {
		fields[2] = f
		if _, _ = d.Decode(encodeInsert(7, fields)); d.TextRecord() != nil {
			t.Errorf("%s: %s", name, d.TextRecord())
		}
	}
}
