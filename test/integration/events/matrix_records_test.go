package events

import (
	"encoding/binary"
	"encoding/json"
	"maps"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// partitionOf is the partition of each key, out of three, by each partitioner.
var partitionOf = map[string]map[string]int32{
	"murmur2": {"a": 1, "b": 2, "c": 1, `"a"`: 2, `"b"`: 2, `"c"`: 1},
	"crc32":   {"a": 0, "b": 2, "c": 0, `"a"`: 1, `"b"`: 0, `"c"`: 1},
	"fnv1a":   {"a": 0, "b": 0, "c": 2, `"a"`: 0, `"b"`: 1, `"c"`: 2},
}

// checkRecords requires exactly one record for each event, in order within its key.
func (in *installation) checkRecords(records []*kgo.Record) {
	t := in.t
	if len(records) != len(in.events) {
		t.Fatalf("%d records, want %d", len(records), len(in.events))
	}

	pending := map[string][]event{}
	for _, e := range in.events {
		pending[in.key(e)] = append(pending[in.key(e)], e)
	}

	for _, r := range records {
		key := string(r.Key)
		if len(pending[key]) == 0 {
			t.Fatalf("unexpected record %q: %q", r.Key, r.Value)
		}

		e := pending[key][0]
		pending[key] = pending[key][1:]
		if want := partitionOf[in.choice[partitioner]][key]; r.Topic != in.topic || r.Partition != want {
			t.Errorf("event %s is on %s/%d, want %s/%d", e.id, r.Topic, r.Partition, in.topic, want)
		}
		in.checkValue(e, r.Value)
		in.checkHeaders(e, r.Headers)
		if t.Failed() {
			t.FailNow() // one misplaced record displaces all later ones
		}
	}
}

// converted returns a text as the Connect converter in a setting encodes it.
func (in *installation) converted(setting, text string) string {
	if in.settings[setting] == "json" {
		return strconv.Quote(text)
	}
	return text
}

func (in *installation) key(e event) string { return in.converted("ROUTER_KEY_CONVERTER", e.key) }

func (in *installation) id(e event) string {
	if in.choice[tableShape] == "row-id" && !in.has("ROUTER_LEGACY_ENCODING") {
		return e.id // a number
	}
	return in.converted("ROUTER_HEADER_CONVERTER", e.id)
}

// configuredHeaders returns the values of ROUTER_HEADERS.
func (in *installation) configuredHeaders(e event) map[string]string {
	want := map[string]string{}
	if in.has("ROUTER_HEADERS") {
		want["kind"] = in.converted("ROUTER_HEADER_CONVERTER", "OrderCreated")
		want["app"] = in.converted("ROUTER_HEADER_CONVERTER", "shop")
	}
	if in.urgentFrom > 0 && e.n >= in.urgentFrom {
		want["urgent"] = "t"
		if in.choice[format] == "debezium" {
			want["urgent"] = "true"
		}
	}
	return want
}

func (in *installation) checkValue(e event, value []byte) {
	want := in.converted("ROUTER_VALUE_CONVERTER", e.payload)
	if in.has("ROUTER_EXPAND_JSON") {
		want = strings.ReplaceAll(e.payload, " ", "")
	}
	if in.has("ROUTER_ENVELOPE") {
		want = `{"payload":` + want + `,"event_type":"OrderCreated"}`
	}

	switch in.choice[registry] {
	case "avro":
		// The encoding is n, the union branch of the note, and the note's length and text.
		want = string(binary.AppendVarint(nil, int64(e.n))) + "\x02\x0egröße"
	case "protobuf": // the message index, field 1, field 2
		want = "\x00\x08" + string(binary.AppendUvarint(nil, uint64(e.n))) + "\x12\x07größe"
	}

	if in.choice[registry] != "plain" {
		want = string(binary.BigEndian.AppendUint32([]byte{0}, in.schemaID)) + want
	}
	if in.choice[format] == "cloudevents-json" {
		var fields map[string]json.RawMessage
		if err := json.Unmarshal(value, &fields); err != nil {
			in.t.Fatalf("event %s: %v", e.id, err)
		}

		value = fields["data"]
		delete(fields, "data")
		attributes := in.cloudEvent(e)
		attributes["datacontenttype"] = "application/json"
		if !maps.EqualFunc(fields, attributes, func(got json.RawMessage, want string) bool { return string(got) == `"`+want+`"` }) {
			in.t.Errorf("event %s has attributes\n%s, want\n%s", e.id, fields, attributes)
		}
	}
	if string(value) != want {
		in.t.Errorf("event %s has value %q, want %q", e.id, value, want)
	}
}

func (in *installation) cloudEvent(e event) map[string]string {
	attributes := map[string]string{
		"specversion": "1.0", "id": e.id, "source": "/" + in.f.Service, "type": "OrderCreated", "subject": e.key,
		"time": e.createdAt.Format(time.RFC3339Nano), "partitionkey": e.key, "traceparent": traceparent,
	}
	maps.Copy(attributes, in.configuredHeaders(e))
	return attributes
}

func (in *installation) expectedHeaders(e event) map[string]string {
	want := map[string]string{"traceparent": traceparent, "writer_event_id": forwardedID}
	switch in.choice[format] {
	case "native":
		maps.Copy(want, map[string]string{
			"event_id": e.id, "event_type": "OrderCreated", "aggregate_type": "Order", "aggregate_id": e.key,
			"created_at": e.createdAt.Format(time.RFC3339Nano),
		})
		maps.Copy(want, in.configuredHeaders(e))
	case "debezium": // ignores the headers column
		want = in.configuredHeaders(e)
		want["id"] = in.id(e)
	case "cloudevents":
		want["content-type"] = "application/json"
		if encoding := in.choice[registry]; encoding == "avro" || encoding == "protobuf" {
			want["content-type"] = "application/" + encoding
		}
		for name, value := range in.cloudEvent(e) {
			want["ce_"+name] = value
		}
	case "cloudevents-json":
		want["content-type"] = "application/cloudevents+json; charset=UTF-8"
	}

	if in.choice[tableShape] == "row-id" && in.choice[format] != "debezium" {
		want["outbox_source"] = in.f.Service + "/" + in.f.DB.Name + "/" + in.table
	}
	if e.replayed {
		want["replayed"] = "true"
	}
	return want
}

func (in *installation) checkHeaders(e event, headers []kgo.RecordHeader) {
	got := map[string]string{}
	for _, h := range headers {
		got[h.Key] = string(h.Value)
	}
	if len(got) != len(headers) {
		in.t.Errorf("event %s has a repeated header: %s", e.id, headers)
	}
	if in.choice[format] == "native" && in.choice[mode] != "polling" && !e.replayed {
		delete(got, "position") // an LSN, which the writer cannot know
	}
	if want := in.expectedHeaders(e); !maps.Equal(got, want) {
		in.t.Errorf("event %s has headers\n%v, want\n%v", e.id, got, want)
	}
}
