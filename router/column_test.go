package router

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"walrelay/outbox"
)

// values builds Event.Columns; nil is NULL.
func values(columns ...any) []outbox.Value {
	all := make([]outbox.Value, len(columns))
	for i, v := range columns {
		all[i].Text = column(v)
	}
	return all
}

func TestTopicFromColumns(t *testing.T) {
	cfg := defaults()
	cfg.Topic = "{kind}.{headers.region}.{event}.{kind}"
	r := newRouter(t, cfg)
	if got, want := r.Columns(), []string{"kind", "headers.region"}; !slices.Equal(got, want) {
		t.Fatalf("columns %q, want %q", got, want)
	}

	for _, c := range []struct {
		columns      []outbox.Value
		want, reason string
	}{
		{columns: values("a", "bc"), want: "a.bc.created.a"},
		{columns: values("ab", "c"), want: "ab.c.created.ab"}, // same concatenation, different topic
		{columns: values("Sales_EU", "x"), want: "Sales_EU.x.created.Sales_EU"},
		{columns: values(nil, "x"), reason: "column kind is NULL, and ROUTER_TOPIC needs it for {kind}"},
		{columns: values("a", ""), reason: `column headers.region "" yields an empty value for {headers.region}`},
		{columns: values("a b", "x"), reason: `column kind "a b" contains ' '`},
		{columns: nil, reason: `ROUTER_TOPIC needs the column "kind", which was not read with the event`},
		{columns: values("a"), reason: `ROUTER_TOPIC needs the column "headers.region"`},
	} {
		for range 2 { // the second call hits the cache
			ev := event()
			ev.Columns = c.columns
			var rec Record
			err := r.Route(&ev, &rec)
			var u *Unroutable
			if rec.Topic != c.want || (err != nil) != (c.reason != "") || err != nil && (!errors.As(err, &u) || !strings.Contains(u.Reason, c.reason)) {
				t.Errorf("%v: topic %q, error %v; want %q %q", c.columns, rec.Topic, err, c.want, c.reason)
			}
			if known := r.Known(&ev); known != c.want {
				t.Errorf("%v: known topic %q, want %q", c.columns, known, c.want)
			}
		}
	}
}

func TestBuiltInPlaceholdersAreNotColumns(t *testing.T) {
	cfg := defaults()
	cfg.Topic = "{service}.{aggregate}.{event}.{aggregate_type}.{event_type}"
	if got := newRouter(t, cfg).Columns(); len(got) != 0 {
		t.Errorf("columns %q", got)
	}
}

func TestMissingColumn(t *testing.T) {
	cfg := defaults()
	cfg.Topic = "{Kind}"
	r := newRouter(t, cfg)
	const want = `ROUTER_TOPIC names the column "Kind", which the table does not have`
	if err := r.Missing("Kind"); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("error %v, want %s", err, want)
	}
}

func TestMisspeltPlaceholder(t *testing.T) {
	cfg := defaults()
	cfg.Topic = "{Service}.{agregate}.{evnet}.{region}"
	cfg.Headers = "kind={events}" // it has no built-in placeholders
	r := newRouter(t, cfg)

	for name, want := range map[string]string{
		"Service":  "did you mean {service}?",
		"agregate": "did you mean {aggregate}?",
		"evnet":    "did you mean {event}?",
		"region":   "correct the name",
		"events":   "correct the name",
	} {
		if err := r.Missing(name); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v, want %s", err, want)
		}
	}
}

func TestMapWithoutAggregateType(t *testing.T) {
	cfg := defaults()
	cfg.Topic = "other"
	cfg.TopicMap = "OrderPlaced=placed,order.paid=paid,User=users"

	r := newRouter(t, cfg)
	for _, c := range []struct{ aggregate, event, want any }{
		{nil, "OrderPlaced", "placed"},
		{nil, "order_placed.v2", "placed"},
		{nil, "order.paid", "paid"},
		{nil, "user", "users"},
		{nil, "user.created", "other"},
		{"", "OrderPlaced", "other"},
		{"Order", "Paid", "paid"},
		{nil, nil, "other"},
	} {
		ev := outbox.Event{AggregateType: column(c.aggregate), EventType: column(c.event)}
		var rec Record
		if err := r.Route(&ev, &rec); err != nil || rec.Topic != c.want {
			t.Errorf("%v %v: topic %q, error %v; want %v", c.aggregate, c.event, rec.Topic, err, c.want)
		}
	}
}

func TestColumnsAllocateNothing(t *testing.T) {
	cfg := defaults()
	cfg.Topic = "{kind}"
	r := newRouter(t, cfg)
	ev := event()
	ev.Columns = values("orders")
	var rec Record
	if n := testing.AllocsPerRun(1000, func() {
		if err := r.Route(&ev, &rec); err != nil {
			t.Fatal(err)
		}
	}); n != 0 {
		t.Errorf("%v allocations per event, want 0", n)
	}
}
