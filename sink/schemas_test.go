package sink

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/sr"
	"github.com/twmb/franz-go/pkg/sr/srfake"

	"walrelay/router"
	"walrelay/sink/registry"
)

const orderSchema = `{"type": "object", "required": ["id"], "properties": {"id": {"type": "integer"}, ` +
	`"lines": {"type": "array", "items": {"type": "object", "required": ["sku"]}}}}`

// fakeRegistry starts a mock schema registry.
func fakeRegistry(t *testing.T) *srfake.Registry {
	r := srfake.New()
	t.Cleanup(r.Close)
	r.SeedSchema("orders-value", 1, 7, sr.Schema{Schema: `{"type": "object"}`, Type: sr.TypeJSON})
	r.SeedSchema("orders-value", 2, 258, sr.Schema{Schema: orderSchema, Type: sr.TypeJSON})
	r.SeedSchema("avro-value", 1, 9, sr.Schema{Schema: `"string"`, Type: sr.TypeAvro})
	return r
}

func TestValuesUseWireFormat(t *testing.T) {
	k := startFake(t, kfake.SeedTopics(1, "orders", "avro", "others"))
	r := fakeRegistry(t)
	for _, check := range []bool{false, true} {
		p := start(t, k, func(c *Config) { c.Schemas = registry.Config{URL: r.URL(), Check: check} })
		for token, c := range []struct {
			topic, value string // "-" means NULL
			want         string
			reason       string // expected error; with the prefix "check: ", only if Check is set
		}{
			{"orders", `{"id": 1}`, "\x00\x00\x00\x01\x02{\"id\": 1}", ""},
			{"orders", "-", "-", ""},
			{"orders", "\x00\x00\x00\x00\x07bytes", "\x00\x00\x00\x00\x07bytes", ""},
			{"avro", "\x00\x00\x00\x00\x09bytes", "\x00\x00\x00\x00\x09bytes", ""},
			{"orders", `{"id": 1`, "", "the value is neither JSON nor in the Confluent wire format"},
			{"orders", `{"id": "secret"}`, "\x00\x00\x00\x01\x02{\"id\": \"secret\"}", "check: the value does not match schema 258: /id violates type"},
			{"orders", `{"id": 1, "lines": [{}]}`, "\x00\x00\x00\x01\x02{\"id\": 1, \"lines\": [{}]}", "check: /lines/0 violates required"},
			{"avro", `{"id": 1}`, "", "does not match schema 9: expected a string"},
			{"avro", `"ab"`, "\x00\x00\x00\x00\x09\x04ab", ""},
			{"others", `{"id": 1}`, "", "subject others-value is not in the schema registry: register a schema"},
		} {
			rec := router.Record{Topic: c.topic, Key: []byte("k"), Value: []byte(c.value)}
			if c.value == "-" {
				rec.Value = nil
			}

			before := k.end(t, c.topic)
			err := p.try(uint64(token), rec)
			reason, checked := strings.CutPrefix(c.reason, "check: ")
			if reason != "" && (check || !checked) {
				row, ok := errors.AsType[*RowError](err)
				if !ok || row.Reason != NoSchema || !strings.Contains(err.Error(), reason) || strings.Contains(err.Error(), "secret") {
					t.Errorf("%s %q, check %v: error %v, want %q", c.topic, c.value, check, err, reason)
				}
				continue
			}
			if err != nil {
				t.Errorf("%s %q, check %v: %v", c.topic, c.value, check, err)
				continue
			}

			for k.end(t, c.topic) == before {
				time.Sleep(time.Millisecond)
			}

			records := k.read(t, c.topic, int(before)+1)[0]
			got := "-"
			if last := records[len(records)-1]; last.Value != nil {
				got = string(last.Value)
			}
			if got != c.want {
				t.Errorf("%s %q, check %v: %q, want %q", c.topic, c.value, check, got, c.want)
			}
		}
	}
}

func TestRetryUsesNewSchemaAtOnce(t *testing.T) {
	k := startFake(t, kfake.SeedTopics(1, "avro"))
	r := fakeRegistry(t)
	p := start(t, k, func(c *Config) { c.Schemas.URL = r.URL() })
	if err := p.try(0, router.Record{Topic: "avro", Value: []byte("1")}); Classify(err) != Row {
		t.Fatalf("a number for a string schema: error %v, want a row error", err)
	}

	r.SeedSchema("avro-value", 2, 10, sr.Schema{Schema: `"long"`, Type: sr.TypeAvro})
	p.Revalidate()
	if err := p.try(1, router.Record{Topic: "avro", Value: []byte("1")}); err != nil {
		t.Fatal(err)
	}
	if got, want := string(k.read(t, "avro", 1)[0][0].Value), "\x00\x00\x00\x00\x0a\x02"; got != want {
		t.Errorf("value %q, want %q", got, want)
	}
}

// Events wait while the registry is unavailable, and are published when it recovers.
func TestRegistryOutage(t *testing.T) {
	k := startFake(t, kfake.SeedTopics(1, "orders"))
	r := fakeRegistry(t)
	away := make(chan struct{})
	r.Intercept(func(w http.ResponseWriter, _ *http.Request) bool {
		select {
		case <-away:
			return false
		default:
			http.Error(w, `{"error_code": 50001, "message": "away"}`, http.StatusInternalServerError)
			return true
		}
	})

	p := start(t, k, func(c *Config) { c.Schemas.URL = r.URL() })
	e := p.Acquire()
	e.Record = router.Record{Topic: "orders", Value: []byte("{}")}
	if err := p.Produce(e, p.acks, 0); !errors.Is(err, ErrPending) {
		t.Fatalf("error %v, want %v", err, ErrPending)
	}

	p.Release(e)
	close(away)
	if err := p.try(1, router.Record{Topic: "orders", Value: []byte("{}")}); err != nil {
		t.Fatal(err)
	}
	if failed := p.acks.wait(t, 1); len(failed) > 0 {
		t.Fatal(failed)
	}
}

func TestRegistryConfig(t *testing.T) {
	for _, c := range []struct {
		of   registry.Config
		want string
	}{
		{registry.Config{}, ""},
		{registry.Config{URL: "https://u:secret@a:8081/path,http://b"}, ""},
		{registry.Config{Check: true}, "ROUTER_SCHEMA_CHECK needs"},
		{registry.Config{URL: "registry:8081"}, "ROUTER_SCHEMA_REGISTRY_URL is not a valid address"},
		{registry.Config{URL: "http://u:secret@"}, "is not a valid address"},
		{registry.Config{URL: "http://a:8081,b:8081"}, "is not a valid address"},
		{registry.Config{URL: "https://u:secret@a", Token: secretOf("secret")}, "conflicts with the credentials"},
		{registry.Config{URL: "https://a", CertFile: "relay.pem"}, "ROUTER_SCHEMA_REGISTRY_KEY_FILE is not set"},
		{registry.Config{URL: "http://a", CAFile: "ca.pem"}, "does not use TLS"},
		{registry.Config{Headers: "a=b"}, "ROUTER_SCHEMA_REGISTRY_HEADERS needs"},
		{registry.Config{URL: "http://a", Headers: "Authorization=ApiKey secret"}, ""},
		{registry.Config{URL: "http://u:p@a", Headers: "authorization=ApiKey secret"}, "Authorization conflicts"},
		{registry.Config{URL: "http://a", Headers: "a=b,Key: secret"}, "item 2 is not a header"},
		{registry.Config{URL: "http://a", Headers: "a=secret\r\nb=c"}, "item 1 is not a header"},
		{registry.Config{URL: "http://a", Headers: "a="}, "item 1 is not a header"},
		{registry.Config{URL: "http://a", Headers: "host=b"}, "cannot set Host"},
		{registry.Config{URL: "http://a", Subject: "{key}"}, "unknown placeholder"},
		{registry.Config{URL: "http://a", Record: "shop.{type}"}, "is not a record name"},
		{registry.Config{URL: "http://a", Version: "0"}, "is not a version"},
		{registry.Config{URL: "http://a", Version: "a=1,a=2"}, "conflicts"},
		{registry.Config{Version: "1"}, "ROUTER_SCHEMA_VERSION needs"},
		{registry.Config{URL: "http://a", Refresh: time.Millisecond}, "out of range"},
	} {
		errs := c.of.Validate()
		if (len(errs) > 0) != (c.want != "") || len(errs) > 0 && (!strings.Contains(errs[0].Error(), c.want) || strings.Contains(fmt.Sprint(errs), "secret")) {
			t.Errorf("%+v: %v, want %q", c.of, errs, c.want)
		}
	}
}
