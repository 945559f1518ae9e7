package registry

import (
	"errors"
	"log/slog"
	"testing"

	"github.com/twmb/franz-go/pkg/sr"
	"github.com/twmb/franz-go/pkg/sr/srfake"
)

func TestSchemaDraftsAndReferences(t *testing.T) {
	t.Parallel()
	fake := srfake.New()
	t.Cleanup(fake.Close)
	ref := func(name, subject string) []sr.SchemaReference {
		return []sr.SchemaReference{{Name: name, Subject: subject, Version: 1}}
	}

	fake.SeedSchema("amount", 1, 20, sr.Schema{Type: sr.TypeJSON, Schema: `{"type": "number"}`})
	fake.SeedSchema("money", 1, 21, sr.Schema{Type: sr.TypeJSON, Schema: `{"$ref": "amount.json"}`, References: ref("amount.json", "amount")})
	r, err := New(Config{URL: fake.URL(), Check: true}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}

	for _, root := range []sr.Schema{
		{Schema: `{"items": [{"type": "number"}]}`},
		{Schema: `{"$schema": "https://json-schema.org/draft/2020-12/schema", "prefixItems": [{"type": "number"}]}`},
		{Schema: `{"items": {"$ref": "types/money.json"}}`, References: ref("types/money.json", "money")},
		{Schema: `{"$id": "` + fake.URL() + `/a/order.json", "items": {"$ref": "money.json"}}`, References: ref("money.json", "money")},
		{Schema: `{"items": {"$ref": "urn:shop:amount"}}`, References: ref("urn:shop:amount", "amount")},
	} {
		validator, err := r.compile(t.Context(), "s", sr.SubjectSchema{Schema: root})
		if err != nil {
			t.Errorf("%s: %v", root.Schema, err)
			continue
		}
		if s := (Schema{Validator: validator}); s.Validate([]byte(`[1]`)) != nil || s.Validate([]byte(`["1"]`)) == nil {
			t.Errorf("%s does not accept exactly the number", root.Schema)
		}
	}

	for _, root := range []sr.Schema{
		{Schema: `{"$ref": "a.json"}`, References: ref("a.json", "missing")},
		{Schema: `{"$ref": "` + fake.URL() + `/subjects/amount/versions/1/schema"}`}, // not a registered reference
	} {
		if _, err := r.compile(t.Context(), "s", sr.SubjectSchema{Schema: root}); !errors.Is(err, ErrNoSchema) {
			t.Errorf("%s: %v, want ErrNoSchema", root.Schema, err)
		}
	}
}
