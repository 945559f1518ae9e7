package router

import (
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5/pgtype"
)

// formats returns a configuration for each record format.
func formats() map[string]Config {
	return map[string]Config{
		"native":           defaults(),
		"debezium":         {Format: formatDebezium},
		"debezium-json":    {Format: formatDebezium, ValueConverter: "json"},
		"debezium-expand":  {Format: formatDebezium, ValueConverter: "json", ExpandJSON: "true"},
		"cloudevents":      {Service: "shop", Format: formatBinary},
		"cloudevents-json": {Service: "shop", Format: formatStructured},
	}
}

// order is a typical payload of about 300 bytes.
const order = `{"id": 4711, "total": 109.90, "customer": {"id": "c-17", "name": "Grüße GmbH", "address": {"city": "Köln", "zip": "50667"}}, ` +
	`"lines": [{"sku": "a-1", "count": 2, "price": 19.95}, {"sku": "b-2", "count": 1, "price": 70.00}], "paid": true, "note": null, "tags": ["new", "eu"]}`

func TestFormatsAllocateNothing(t *testing.T) {
	for name, cfg := range formats() {
		r := newRouter(t, cfg)
		ev := event()
		ev.Payload = []byte(order)
		ev.PayloadType = pgtype.JSONBOID
		var rec Record
		if n := testing.AllocsPerRun(1000, func() {
			if err := r.Route(&ev, &rec); err != nil {
				t.Fatal(err)
			}
		}); n != 0 {
			t.Errorf("%s: %v allocations per event, want 0", name, n)
		}
	}
}

func BenchmarkFormats(b *testing.B) {
	all := formats()
	for _, name := range []string{"native", "debezium", "debezium-json", "debezium-expand", "cloudevents", "cloudevents-json"} {
		b.Run(fmt.Sprint(name), func(b *testing.B) {
			r := newRouter(b, all[name])
			ev := event()
			ev.Payload = []byte(order)
			ev.PayloadType = pgtype.JSONBOID
			var rec Record
			b.ReportAllocs()

			for b.Loop() {
				if err := r.Route(&ev, &rec); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
