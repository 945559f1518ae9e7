package inbox_test

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
	"walrelay/outbox"
	"walrelay/router"
)

// routed returns the record that the relay builds for a payload.
func routed(t *testing.T, cfg router.Config, payload []byte, payloadType uint32) *kgo.Record {
	t.Helper()
	routes, err := router.New(cfg, "shop")
	check(t, err)
	row := &outbox.Event{ID: outbox.EventID{1}, AggregateType: []byte("Order"), AggregateID: []byte("7"), EventType: []byte("OrderCreated"),
		Payload: payload, PayloadType: payloadType, Columns: make([]outbox.Value, len(routes.Columns()))}
	var rec router.Record
	check(t, routes.Route(row, &rec))

	r := &kgo.Record{Topic: rec.Topic, Key: rec.Key, Value: rec.Value}
	for _, h := range rec.Headers {
		r.Headers = append(r.Headers, kgo.RecordHeader(h))
	}
	return r
}

func jsonFormats() []router.Config {
	formats := []router.Config{{Format: "native"}, {Format: "cloudevents"}, {Format: "cloudevents-json"}}
	for _, header := range []string{"event_type", "eventType", "type"} {
		for _, converter := range []string{"simple", "string", "json", "json-schema"} {
			formats = append(formats, router.Config{Format: "debezium", Headers: header + "=OrderCreated", HeaderConverter: converter})
		}
	}
	for _, converter := range []string{"json", "json-schema", "json-schema-auto"} {
		for _, expand := range []string{"false", "true"} {
			for _, envelope := range []string{"", "origin=shop"} {
				formats = append(formats,
					router.Config{Format: "debezium", Headers: "type=OrderCreated", ValueConverter: converter, ExpandJSON: expand, Envelope: envelope})
			}
		}
	}
	return formats
}

func TestTypeAndDataInEveryJSONFormat(t *testing.T) {
	decode := func(text []byte) (value any) {
		if err := json.Unmarshal(text, &value); err != nil {
			return err
		}
		return value
	}

	// The later payloads have the fields of envelopes.
	for _, payload := range []string{`{"n": 1, "note": "a \"b\""}`, `[1, 2]`, `{"data": {"n": 1}, "schema": "a", "payload": {"n": 2}}`, `{"payload": {"n": 2}}`} {
		for _, cfg := range jsonFormats() {
			r := routed(t, cfg, []byte(payload), pgtype.JSONBOID)
			for _, prefix := range []string{"", "\x00\x00\x00\x00\x07"} {
				r.Value = append([]byte(prefix), r.Value...)
				e := inbox.FromRecord(r)
				if e.Type != "OrderCreated" || !reflect.DeepEqual(decode(e.Data()), decode([]byte(payload))) || string(e.Payload) != string(r.Value) {
					t.Errorf("%s, %q: type %q and data %s, want %s", cfg.Format, r.Value, e.Type, e.Data(), payload)
				}
			}
		}
	}
}

func TestDataThatIsNotJSON(t *testing.T) {
	for _, format := range []string{"native", "cloudevents", "cloudevents-json"} {
		for payloadType, payload := range map[uint32]string{pgtype.TextOID: `say "hi"`, pgtype.ByteaOID: "\x00\x00\x00\x00\x07\xff"} {
			if got := inbox.FromRecord(routed(t, router.Config{Format: format}, []byte(payload), payloadType)).Data(); string(got) != payload {
				t.Errorf("%s: data %q, want %q", format, got, payload)
			}
		}
	}

	for _, cfg := range jsonFormats() {
		if e := inbox.FromRecord(routed(t, cfg, nil, pgtype.JSONBOID)); e.Data() != nil {
			t.Errorf("%s: a NULL payload with the value %q has the data %q", cfg.Format, e.Payload, e.Data())
		}
	}
}

func TestMissingTypeIsLoggedOncePerTopic(t *testing.T) {
	env := newEnv(t)
	log, output := captureLog()
	env.produce(t, record("a", "first"), withHeaders("payments", "p", "event_id", "first", "event_type", "Paid"))
	env.start(t, inbox.Consumer[pgx.Tx]{Log: log})
	for n := range 2 {
		env.produce(t, withHeaders("orders", "a", "id", fmt.Sprint(n)), withHeaders("payments", "p", "id", fmt.Sprint(n), "eventType", "Paid"))
		env.await(t, `SELECT count(*) FROM effects`, fmt.Sprint(2*n+4))
	}

	if text := output.String(); strings.Count(text, "has no type") != 1 || !strings.Contains(text, "event_id=0 topic=orders") {
		t.Errorf("the log is\n%s", text)
	}
}
