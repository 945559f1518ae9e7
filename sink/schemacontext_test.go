package sink

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/sr"

	"walrelay/sink/registry"
)

// contextRegistry imitates Confluent's registry with a context ".shop". Subjects and ids in the
// default context have the same names and numbers, but other schemas.
func contextRegistry(t *testing.T) string {
	enum := func(name, symbols string) sr.Schema {
		return sr.Schema{Schema: fmt.Sprintf(`{"type": "enum", "name": %q, "symbols": [%s]}`, name, symbols)}
	}

	ref := func(name, subject string, version int) []sr.SchemaReference {
		return []sr.SchemaReference{{Name: name, Subject: subject, Version: version}}
	}

	order := sr.SubjectSchema{Subject: ":.shop:orders-value", ID: 7, Schema: sr.Schema{
		Schema:     `{"type": "record", "name": "Order", "fields": [{"name": "status", "type": "Status"}, {"name": "price", "type": "Price"}]}`,
		References: append(ref("Status", "status", 1), ref("Price", ":.common:price", 1)...)}}

	responses := map[string]sr.SubjectSchema{
		"/subjects/:.shop:orders-value/versions/latest": order,
		"/subjects/orders-value/versions/latest":        order, // found by a search of all contexts
		"/schemas/ids/7 :.shop:":                        {Schema: order.Schema},
		"/schemas/ids/7":                                {Schema: sr.Schema{Schema: `"string"`}},

		"/subjects/status/versions/1 deleted":            {Schema: enum("Status", `"PAID", "NEW"`)},
		"/subjects/:.shop:status/versions/1 deleted":     {Schema: enum("Status", `"NEW", "PAID"`)},
		"/subjects/:.shop:currency/versions/1 deleted":   {Schema: enum("Currency", `"EUR"`)},
		"/subjects/:.common:currency/versions/1 deleted": {Schema: enum("Currency", `"CHF", "USD", "EUR"`)},
		"/subjects/:.common:price/versions/1 deleted": {Schema: sr.Schema{
			Schema:     `{"type": "record", "name": "Price", "fields": [{"name": "currency", "type": "Currency"}]}`,
			References: append(ref("Currency", "currency", 1), ref("Status", "status", 2)...)}}, // the first Status applies

		"/subjects/:.shop:json-value/versions/latest": {Schema: sr.Schema{Type: sr.TypeJSON, Schema: `{"$ref": "n.json"}`, References: ref("n.json", "n", 1)}},
		"/subjects/:.shop:n/versions/1 deleted":       {Schema: sr.Schema{Type: sr.TypeJSON, Schema: `{"type": "number"}`}},
		"/subjects/n/versions/1 deleted":              {Schema: sr.Schema{Type: sr.TypeJSON, Schema: `{"type": "string"}`}},
	}

	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		key := strings.TrimSpace(r.URL.Path + " " + r.FormValue("subject"))
		if r.FormValue("deleted") == "true" {
			key += " deleted"
		}

		response, ok := responses[key]
		if !ok {
			http.Error(w, `{"error_code": 40401}`, http.StatusNotFound)
		} else if err := json.NewEncoder(w).Encode(response); err != nil {
			t.Error(err)
		}
	}))
	t.Cleanup(s.Close)
	return s.URL
}

func TestReferencesAndIDsBelongToTheSubjectsContext(t *testing.T) {
	t.Parallel()
	const payload, want = `{"status": "PAID", "price": {"currency": "EUR"}}`, "\x02\x04"
	url := contextRegistry(t)
	for _, subject := range []string{":.shop:{topic}-value", "{topic}-value"} {
		s, err := openRegistry(t, registry.Config{URL: url, Subject: subject}).Lookup(t.Context(), "orders", "", nil)
		if err != nil || s.Reason != nil {
			t.Fatalf("%s: %+v, %v", subject, s, err)
		}
		if got, err := s.Encoder.Append(nil, []byte(payload), 100); string(got) != want {
			t.Errorf("%s: %q, %v; want %q", subject, got, err, want)
		}
	}

	r := openRegistry(t, registry.Config{URL: url, Subject: ":.shop:{topic}-value", Check: true})
	s, err := r.Lookup(t.Context(), "json", "", nil)
	if err != nil || s.Reason != nil || s.Validate([]byte(`1`)) != nil {
		t.Errorf("JSON Schema: %+v, %v; want a schema that accepts a number", s, err)
	}

	encode, err := r.EncoderByID(t.Context(), 7, "")
	if err != nil {
		t.Fatal(err)
	}
	if got, err := encode(nil, []byte(payload)); string(got) != want {
		t.Errorf("by id: %q, %v; want %q", got, err, want)
	}

	// The audit must fail, rather than count the records as mismatched.
	_, err = openRegistry(t, registry.Config{URL: url, Subject: ":.{topic}:value"}).EncoderByID(t.Context(), 7, "")
	if err == nil || errors.Is(err, registry.ErrNoSchema) {
		t.Errorf("a context for each topic: %v", err)
	}
}
