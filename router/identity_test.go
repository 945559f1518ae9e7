package router

import (
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/outbox"
	"walrelay/outbox/identity"
)

// An event id that is not a UUID is published in its text form, at any length.
func TestEventIDOfAnyType(t *testing.T) {
	r, err := New(Config{Topic: "t", Format: "native"}, "shop")
	if err != nil {
		t.Fatal(err)
	}

	for _, id := range []string{"1", "0000018f3c1e7a52-0242ac1300020000", string(make([]byte, 900))} {
		var rec Record
		if err := r.Route(&outbox.Event{IDText: []byte(id), Payload: []byte("p")}, &rec); err != nil {
			t.Fatal(err)
		}
		if h := rec.Headers[0]; h.Key != "event_id" || string(h.Value) != id || string(rec.Value) != "p" {
			t.Errorf("%q: header %s=%q, value %q", id, h.Key, h.Value, rec.Value)
		}
	}
}

// routeFrom returns the record that a consumer receives for an event of the named table.
func routeFrom(t *testing.T, cfg Config, table string, ev outbox.Event) *kgo.Record {
	t.Helper()
	r, err := NewForTable(cfg, "db", outbox.Table{Schema: "public", Name: table})
	if err != nil {
		t.Fatal(err)
	}

	var rec Record
	if err := r.Route(&ev, &rec); err != nil {
		t.Fatal(err)
	}

	out := &kgo.Record{Key: rec.Key, Value: rec.Value}
	for _, h := range rec.Headers {
		out.Headers = append(out.Headers, kgo.RecordHeader(h))
	}
	return out
}

func TestIdentityIgnoresForwardedHeaders(t *testing.T) {
	for name, cfg := range formats() {
		cfg.Service = "shop"
		for _, payload := range [][]byte{[]byte(`{"id": "x"}`), nil} {
			ev := event()
			ev.Payload = payload
			ev.Headers = []byte(`{"event_id": "x", "id": "x", "outbox_source": "x"}`)
			rec := routeFrom(t, cfg, "orders", ev)
			if got := deduplicationKey(identityOf(rec)); got != ev.ID.String() || identity.Header(rec, "outbox_source") != nil {
				t.Errorf("%s: identity %q, headers %q", name, got, rec.Headers)
			}

			ev.IDText = []byte("7")
			cfg := cfg
			if cfg.Format == formatDebezium {
				if headers := routeFrom(t, cfg, "orders", ev).Headers; len(headers) != 1 {
					t.Errorf("%s: headers %q, want only Debezium's", name, headers)
				}
				cfg.Source = "shop/db"
			}

			for _, table := range []string{"orders", "payments"} {
				if got, want := deduplicationKey(identityOf(routeFrom(t, cfg, table, ev))), "shop/db/public."+table+"#7"; got != want {
					t.Errorf("%s: identity %q, want %q", name, got, want)
				}
			}
		}
	}
}

func TestShadowingHeadersAreRenamed(t *testing.T) {
	ev := outbox.Event{Topic: []byte("t"), EventType: []byte("Paid"),
		Headers: []byte(`{"event_id": 1, "event_type": 1, "aggregate_type": 1, "position": 1, "replayed": true, "app": 1}`)}
	var names []string
	for _, h := range routeFrom(t, Config{Format: "native", Headers: "app=shop"}, "orders", ev).Headers {
		names = append(names, h.Key)
	}

	const want = "event_id event_type app writer_event_id writer_event_type aggregate_type writer_position writer_replayed writer_app"
	if got := strings.Join(names, " "); got != want {
		t.Errorf("headers %s, want %s", got, want)
	}
}

func identityOf(r *kgo.Record) identity.Identity { return identity.Detect(r).Read(r) }

// deduplicationKey returns "source#id", or the id alone if there is no source.
func deduplicationKey(i identity.Identity) string {
	if len(i.Source) == 0 || len(i.ID) == 0 {
		return string(i.ID)
	}
	return string(i.Source) + "#" + string(i.ID)
}
