// The files registry_*_test.go test the relay against a real schema registry.

package events

import (
	"encoding/binary"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/sr"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

func TestApicurio(t *testing.T) {
	harness.Only(t, harness.Apicurio)
	registry := harness.StartApicurio(t)
	registry.Register(t, "amount", `{"$schema": "http://json-schema.org/draft-07/schema#", "type": "number"}`)

	for _, c := range []struct{ mode, delivery string }{{"wal", "at-least-once"}, {"polling", "at-least-once"}, {"wal", "exactly-once"}} {
		t.Run(c.mode+"/"+c.delivery, func(t *testing.T) {
			f := fixture.New(t, fixture.Set("RELAY_MODE", c.mode), fixture.Set("RELAY_DELIVERY", c.delivery),
				fixture.Set("ROUTER_SCHEMA_REGISTRY_URL", registry.URL), fixture.Set("ROUTER_SCHEMA_CHECK", "true"))
			id := registry.Register(t, f.Service+".order.created-value",
				`{"$schema": "http://json-schema.org/draft-07/schema#", "type": "object", "properties": {"total": {"$ref": "amount.json"}}}`,
				sr.SchemaReference{Name: "amount.json", Subject: "amount", Version: 1})

			f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES
				('Order', 'first', 'OrderCreated', '{"total": 1}'), ('Order', 'invalid', 'OrderCreated', '{"total": "1"}'),
				('Order', 'unregistered', 'OrderPaid', '{}'), ('Order', 'last', 'OrderCreated', '{"total": 1}')`)
			if got := registryFailures(t, f); !strings.Contains(got, "order.paid-value is not in") || strings.Contains(got, "order.created") {
				t.Fatalf("doctor: %q, want only the unregistered subject", got)
			}

			f.Relay(t)
			want := string(binary.BigEndian.AppendUint32([]byte{0}, uint32(id))) + `{"total": 1}`
			for _, r := range f.Events(t, 2) {
				if string(r.Value) != want {
					t.Errorf("%s: value %q, want %q", r.Key, r.Value, want)
				}
			}
			f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "invalid unregistered",
				"SELECT coalesce(string_agg(aggregate_id, ' ' ORDER BY aggregate_id), '') FROM outbox_dead_letter")

			f.Setenv("ROUTER_SCHEMA_REGISTRY_URL", registry.URL+"/wrong")
			if got := registryFailures(t, f); !strings.Contains(got, "publishing would be blocked") {
				t.Errorf("doctor with a wrong path: %q", got)
			}
		})
	}
}

func registryFailures(t *testing.T, f *fixture.Fixture) (text string) {
	for _, got := range f.Doctor(t) {
		if got.Check == "registry" && got.Status == "fail" {
			text += got.Text + "\n"
		}
	}
	return text
}
