package events

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/sr"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

const (
	customerID = "0198c1de-7a10-7c3b-9f6e-2b1d4a5c6e7f"
	payload    = `{%s"id": 9007199254740993, "customer": {"id": "` + customerID +
		`"}, "state": "PAID", "total": -19.90, "placed": "2026-01-31T13:00:00.123456+01:00"}`
)

// encodings has one case per schema type. In the fields order and decoded, %s marks where version 2
// adds "coupon".
var encodings = []struct {
	typ                 sr.SchemaType
	reference, customer string
	order, coupon       string
	// decoded is the value as the Python consumer prints it. omitted is what it prints for version 2's
	// coupon field if the payload has none.
	decoded, omitted string
}{
	{
		typ: sr.TypeAvro, reference: "shop.Customer",
		customer: `{"type": "record", "name": "Customer", "namespace": "shop", "fields": [{"name": "id", "type": {"type": "string", "logicalType": "uuid"}}]}`,
		order: `{"type": "record", "name": "OrderCreated", "namespace": "shop", "fields": [%s
			{"name": "id", "type": "long"}, {"name": "customer", "type": ["null", "shop.Customer"]},
			{"name": "state", "type": {"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]}},
			{"name": "total", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}},
			{"name": "placed", "type": {"type": "long", "logicalType": "timestamp-micros"}}]}`,
		coupon: `{"name": "coupon", "type": "string", "default": "none"},`,
		decoded: `{%s"customer": {"id": "` + customerID +
			`"}, "id": 9007199254740993, "placed": "2026-01-31 12:00:00.123456+00:00", "state": "PAID", "total": "-19.90"}`,
		omitted: `"coupon": "none", `,
	},
	{
		typ: sr.TypeProtobuf, reference: "customer.proto",
		customer: `syntax = "proto3"; package shop; message Customer { string id = 1; }`,
		order: `syntax = "proto3"; package shop; import "customer.proto"; import "google/protobuf/timestamp.proto";
			message OrderDeleted { int64 id = 1; } enum State { NEW = 0; PAID = 1; }
			message OrderCreated { int64 id = 1; Customer customer = 2; State state = 3; double total = 4; google.protobuf.Timestamp placed = 5; %s }`,
		coupon:  `string coupon = 6;`,
		decoded: `{%s"customer": {"id": "` + customerID + `"}, "id": "9007199254740993", "placed": "2026-01-31T12:00:00.123456Z", "state": "PAID", "total": -19.9}`,
	},
}

func TestConfluentDeserializers(t *testing.T) {
	harness.Only(t, harness.Apicurio)
	python := installPython(t)
	registry := harness.StartApicurio(t)
	for _, c := range encodings {
		t.Run(c.typ.String(), func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("ROUTER_SCHEMA_REGISTRY_URL", registry.URL), fixture.Set("ROUTER_SCHEMA_RECORD", "shop.{event_type}"))
			topic := f.Service + ".order.created"
			registry.RegisterSchema(t, c.reference, sr.Schema{Type: c.typ, Schema: c.customer})
			register := func(extra string) {
				registry.RegisterSchema(t, topic+"-value", sr.Schema{Type: c.typ, Schema: fmt.Sprintf(c.order, extra),
					References: []sr.SchemaReference{{Name: c.reference, Subject: c.reference, Version: 1}}})
			}

			write := func(extra string) {
				f.DB.Exec(t,
					"INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', 'k', 'OrderCreated', '"+fmt.Sprintf(payload, extra)+"')")
			}

			command := func(want int, args ...string) string {
				t.Helper()
				b := fixture.Command(t, f.Environ(), args...)
				if code := b.Code(t); code != want {
					t.Fatalf("%v: exit code %d, want %d:\n%s", args, code, want, b.Log())
				}
				return b.Log()
			}
			const coupon = `"coupon": "X", `

			register("")
			write("")
			if out := command(0, "doctor"); !strings.Contains(out, c.typ.String()) {
				t.Errorf("doctor does not report the schema type:\n%s", out)
			}
			relay := f.Binary(t).Ready(t)
			f.Events(t, 1)

			write(coupon) // before the schema has the field
			f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1", "SELECT count(*) FROM outbox_dead_letter d WHERE d::text LIKE '%/coupon%not in the schema%'")
			register(c.coupon)
			command(0, "dead-letter", "retry", "--wait", "50s")
			f.Events(t, 2)

			relay.Stop(t)
			write("")
			relay = f.Binary(t).Ready(t)

			args := []string{"testdata/deserialize.py", registry.URL, topic}
			for _, r := range f.Events(t, 3) {
				args = append(args, hex.EncodeToString(r.Value))
			}

			relay.Stop(t)
			got := strings.Split(output(t, python, args...), "\n")
			want := []string{fmt.Sprintf(c.decoded, ""), fmt.Sprintf(c.decoded, coupon), fmt.Sprintf(c.decoded, c.omitted)}
			if !slices.Equal(got, want) {
				t.Errorf("decoded\n%s\nwant\n%s", got, want)
			}

			command(0, "replay", "--all") // the first event now exists in both versions
			command(0, "audit", "--since", "1h", "--strict")
			f.DB.Exec(t, `UPDATE outbox SET payload = payload || '{"id": 9007199254740992}' WHERE id = 1`)
			if out := command(1, "audit", "--since", "1h", "--json"); !strings.Contains(out, `"differs": "value"`) {
				t.Errorf("audit does not report the changed value:\n%s", out)
			}
		})
	}
}

// installPython returns the interpreter of a cached virtual environment with Confluent's client.
func installPython(t *testing.T) string {
	const requirements = "testdata/requirements.txt"
	text, err := os.ReadFile(requirements)
	if err != nil {
		t.Fatal(err)
	}

	cache, err := os.UserCacheDir()
	if err != nil {
		t.Fatal(err)
	}

	venv := filepath.Join(cache, "walrelay", fmt.Sprintf("confluent-python-%.4x", sha256.Sum256(text)))
	python := filepath.Join(venv, "bin", "python")
	complete := filepath.Join(venv, "complete")
	if _, err := os.Stat(complete); err != nil {
		output(t, "python3", "-m", "venv", venv)
		output(t, python, "-m", "pip", "install", "-q", "--no-compile", "-r", requirements)
		if err := os.WriteFile(complete, nil, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return python
}

func output(t *testing.T, name string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s %v: %v\n%s", name, args, err, out)
	}
	return strings.TrimSpace(string(out))
}
