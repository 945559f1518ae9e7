package router

import (
	"bytes"
	"context"
	"strings"
	"testing"

	"github.com/cloudevents/sdk-go/v2/binding"
	"github.com/cloudevents/sdk-go/v2/binding/format"
	"github.com/cloudevents/sdk-go/v2/binding/spec"
	cloudevent "github.com/cloudevents/sdk-go/v2/event"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/outbox"
	"walrelay/outbox/identity"
)

// message adapts a record to the binding.Message interface of the CloudEvents SDK.
type message struct{ rec *Record }

var attributesInHeaders = spec.WithPrefix("ce_")

func (m message) header(name string) string {
	found := ""
	for _, h := range m.rec.Headers {
		if strings.EqualFold(h.Key, name) {
			found = string(h.Value)
		}
	}
	return found
}

func (m message) ReadEncoding() binding.Encoding {
	if strings.HasPrefix(m.header("content-type"), "application/cloudevents") {
		return binding.EncodingStructured
	}
	return binding.EncodingBinary
}

func (m message) ReadStructured(ctx context.Context, w binding.StructuredWriter) error {
	if m.ReadEncoding() != binding.EncodingStructured {
		return binding.ErrNotStructured
	}
	return w.SetStructuredEvent(ctx, format.Lookup(m.header("content-type")), bytes.NewReader(m.rec.Value))
}

func (m message) ReadBinary(_ context.Context, w binding.BinaryWriter) error {
	if m.ReadEncoding() != binding.EncodingBinary {
		return binding.ErrNotBinary
	}

	version := attributesInHeaders.Version(m.header("ce_specversion"))
	for _, h := range m.rec.Headers {
		name, isAttribute := strings.CutPrefix(h.Key, "ce_")
		attribute := version.Attribute(h.Key)
		var err error
		switch {
		case h.Key == "content-type":
			err = w.SetAttribute(version.AttributeFromKind(spec.DataContentType), string(h.Value))
		case attribute != nil:
			err = w.SetAttribute(attribute, string(h.Value))
		case isAttribute:
			err = w.SetExtension(name, string(h.Value))
		}
		if err != nil {
			return err
		}
	}

	if m.rec.Value == nil {
		return nil
	}
	return w.SetData(bytes.NewReader(m.rec.Value))
}

func (m message) GetAttribute(kind spec.Kind) (spec.Attribute, any) {
	attribute := attributesInHeaders.Version(m.header("ce_specversion")).AttributeFromKind(kind)
	if value := m.header(attribute.PrefixedName()); value != "" {
		return attribute, value
	}
	return attribute, nil
}

func (m message) GetExtension(name string) any { return m.header("ce_" + name) }

func (m message) Finish(error) error { return nil }

// read decodes and validates a record with the SDK.
func read(t *testing.T, rec *Record) *cloudevent.Event {
	t.Helper()
	e, err := binding.ToEvent(t.Context(), message{rec})
	if err == nil {
		err = e.Validate()
	}
	if err != nil {
		t.Fatalf("the SDK refuses the record: %v\n%s", err, printed(rec))
	}
	return e
}

func TestCloudEvents(t *testing.T) {
	for _, mode := range []string{formatBinary, formatStructured} {
		cfg := Config{Service: "shop", Format: mode, Headers: "tenant,region=eu-{zone}"}
		r := newRouter(t, cfg)
		for _, c := range []struct {
			name    string
			payload any
			typ     uint32
			content string
		}{
			{"jsonb", `{"total": 1.10, "name": "Grüße 😀"}`, pgtype.JSONBOID, "application/json"},
			{"a JSON string", `"a"`, pgtype.JSONBOID, "application/json"},
			{"JSON in text", ` [1, 2] `, pgtype.TextOID, "application/json"},
			{"text", "{say \"hi\"\n", pgtype.TextOID, "text/plain"},
			{"bytes", "\x00\xff", pgtype.ByteaOID, "application/octet-stream"},
			{"empty text", "", pgtype.TextOID, "text/plain"},
			{"NULL", nil, pgtype.JSONBOID, ""},
		} {
			t.Run(mode+"/"+c.name, func(t *testing.T) {
				ev := withHeaders()
				ev.Payload = column(c.payload)
				ev.PayloadType = c.typ
				ev.Columns = values("seven", "1")
				var rec Record
				if err := r.Route(&ev, &rec); err != nil {
					t.Fatal(err)
				}
				if string(rec.Key) != "tenant-7" || (rec.Value == nil) != (c.payload == nil) {
					t.Errorf("key %q, value %q", rec.Key, rec.Value)
				}

				e := read(t, &rec)
				for what, got := range map[string][2]string{
					"id":       {e.ID(), "01937abc-0000-7000-8000-00000000002a"},
					"source":   {e.Source(), "/shop"},
					"type":     {e.Type(), "OrderCreated"},
					"subject":  {e.Subject(), "4711"},
					"time":     {string(appendInstant(nil, e.Time())), "2026-11-30T10:00:00.123456Z"},
					"content":  {e.DataContentType(), c.content},
					"data":     {string(e.Data()), strings.TrimSpace(string(ev.Payload))},
					"traceid":  {e.Extensions()["traceparent"].(string), "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"},
					"key":      {e.Extensions()["partitionkey"].(string), "tenant-7"},
					"tenant":   {e.Extensions()["tenant"].(string), "seven"},
					"region":   {e.Extensions()["region"].(string), "eu-1"},
					"tracing":  {message{&rec}.header("traceparent"), "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"},
					"own path": {message{&rec}.header("path"), "a/b"},
				} {
					if what == "data" {
						got[0] = strings.TrimSpace(got[0])
					}
					if got[0] != got[1] {
						t.Errorf("%s is %q, want %q", what, got[0], got[1])
					}
				}
			})
		}
	}
}

func TestCloudEventsRenameAWritersHeaders(t *testing.T) {
	for format, contentType := range map[string]string{formatBinary: "text/plain", formatStructured: "application/cloudevents+json; charset=UTF-8"} {
		r := newRouter(t, Config{Service: "shop", Topic: "events", Format: format})
		ev := outbox.Event{IDText: []byte("7"), EventType: []byte("x"), Payload: []byte("a"),
			Headers: []byte(`{"content-type": "b", "Content-Type": "c", "ce_id": "d"}`)}
		var rec Record
		if err := r.Route(&ev, &rec); err != nil {
			t.Fatal(err)
		}

		var got []string
		for _, h := range rec.Headers {
			if !strings.HasPrefix(h.Key, "ce_") || string(h.Value) == "d" {
				got = append(got, h.Key+"="+string(h.Value))
			}
		}
		if want := "writer_content-type=b writer_Content-Type=c writer_ce_id=d content-type=" + contentType; strings.Join(got, " ") != want {
			t.Errorf("%s: got %q, want %s", format, got, want)
		}
	}
}

func TestCloudEventsNeedAType(t *testing.T) {
	r := newRouter(t, Config{Service: "shop", Topic: "events", Format: formatBinary, Source: "https://shop.example/orders"})
	for _, c := range []struct{ event, headers, reason string }{
		{"", "", "event type is NULL or empty, and a CloudEvent needs one"},
		{"x", `[1]`, "headers column is not a JSON object"},
		{"x", "", ""},
	} {
		ev := outbox.Event{IDText: []byte("7"), EventType: []byte(c.event)}
		if c.headers != "" {
			ev.Headers = []byte(c.headers)
		}

		var rec Record
		err := r.Route(&ev, &rec)
		if (err != nil) != (c.reason != "") || err != nil && !strings.Contains(err.Error(), c.reason) {
			t.Errorf("%v: error %v", c, err)
		}
		if err == nil {
			if e := read(t, &rec); e.ID() != "7" || e.Source() != "https://shop.example/orders" || rec.Key != nil {
				t.Errorf("event %v, key %q", e, rec.Key)
			}
		}
	}
}

func TestValidateCloudEvents(t *testing.T) {
	for headers, want := range map[string]string{
		"Content-Type={a}": `"Content-Type" is not a valid CloudEvents attribute name`,
		"id":               "the relay sets the attribute id",
		"dataschema=https://schemas.example/order.json,datacontenttype=application/avro": "",
	} {
		cfg := fromEnv(t, map[string]string{"ROUTER_FORMAT": "cloudevents", "ROUTER_HEADERS": headers})
		errs := cfg.Validate()
		if (len(errs) == 0) != (want == "") || len(errs) > 0 && !strings.Contains(errs[0].Error(), want) {
			t.Errorf("%s: %v, want %q", headers, errs, want)
		}
	}
}

func TestCloudEventsSourceIsAURIReference(t *testing.T) {
	for source, want := range map[string]string{
		"Order Service":            "Order%20Service",
		"/größe[1]/100%":           "/gr%C3%B6%C3%9Fe%5B1%5D/100%25",
		"https://[::1]/a%20b?c=#d": "https://[::1]/a%20b?c=#d",
		"urn:shop:orders":          "urn:shop:orders",
	} {
		rec := routeFrom(t, Config{Format: formatBinary, Source: source}, "outbox", event())
		if got := identity.Attribute(rec, "source"); string(got) != want {
			t.Errorf("source %q, want %q", got, want)
		}
	}
	if _, err := New(Config{Format: formatBinary, Source: "my shop: orders"}, "db"); err == nil {
		t.Error("a source with an invalid scheme was accepted")
	}
}

func TestCloudEventsOmitNullHeaders(t *testing.T) {
	ev := event()
	ev.Headers = []byte(`{"a": null, "b": ""}`)
	if first := routeFrom(t, Config{Format: formatBinary}, "outbox", ev).Headers[0]; first.Key != "b" {
		t.Errorf("first header %q, want b", first.Key)
	}
}

func TestStructuredDataFollowsDeclaredContentType(t *testing.T) {
	for _, c := range []struct {
		declared, payload, want string
		typ                     uint32
	}{
		{"text/plain", `{"a": 1}`, `"{\"a\": 1}"`, pgtype.JSONBOID},
		{"application/json", `42`, `42`, pgtype.TextOID},
		{"application/json", `4 2`, `"4 2"`, pgtype.TextOID},
		{"application/vnd.order+JSON; v=1", `{}`, `{}`, pgtype.JSONBOID},
	} {
		ev := event()
		ev.Payload = []byte(c.payload)
		ev.PayloadType = c.typ
		rec := routeFrom(t, Config{Format: formatStructured, Headers: "datacontenttype=" + c.declared}, "outbox", ev)
		if !strings.HasSuffix(string(rec.Value), `"data":`+c.want+"}") {
			t.Errorf("%s: value %s, want data %s", c.declared, rec.Value, c.want)
		}
	}
}

func TestCloudEventsOmitABinaryKeyFromTheAttributes(t *testing.T) {
	for _, format := range []string{formatBinary, formatStructured} {
		r := newRouter(t, Config{Service: "shop", Topic: "events", Format: format})
		for key, isText := range map[string]bool{`\x41\`: true, "\x00\x00\x00*": false, "\xff": false, "": false} {
			ev := outbox.Event{IDText: []byte("7"), EventType: []byte("e"), AggregateID: []byte("1"), PartitionKey: []byte(key), Payload: []byte("{}")}
			var rec Record
			if err := r.Route(&ev, &rec); err != nil {
				t.Fatal(err)
			}
			attribute, has := read(t, &rec).Extensions()["partitionkey"]
			if rec.Key == nil || string(rec.Key) != key || has != isText || has && attribute != key {
				t.Errorf("%s, key %q: record key %q, attribute %q", format, key, rec.Key, attribute)
			}
		}
	}
}
