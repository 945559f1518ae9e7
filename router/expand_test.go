package router

import (
	"encoding/json"
	"math/rand/v2"
	"testing"

	"github.com/jackc/pgx/v5/pgtype"
)

// documentMaker makes JSON values from few names and types, so that the elements of an array often
// have a common schema, but seldom the same fields.
type documentMaker struct{ *rand.Rand }

// kinds returns the kind of value for each level of nesting.
func (m documentMaker) kinds(depth int) (kinds []int) {
	for range depth {
		kinds = append(kinds, m.IntN(3))
	}
	return append(kinds, 3+m.IntN(5))
}

func (m documentMaker) value(kinds []int) any {
	switch m.IntN(30) {
	case 0, 1:
		return nil
	case 2:
		kinds = m.kinds(m.IntN(len(kinds)))
	}

	switch kinds[0] {
	case 0:
		return m.object(kinds[1:])
	case 1, 2:
		array := []any{}
		for range m.IntN(4) {
			array = append(array, m.value(kinds[1:]))
		}
		return array
	}
	return []any{m.IntN(100), 1<<40 + m.IntN(100), float64(m.IntN(100)) + 0.5, m.IntN(2) == 0, string(rune('p' + m.IntN(9)))}[kinds[0]-3]
}

func (m documentMaker) object(kinds []int) map[string]any {
	object := map[string]any{}
	for range m.IntN(4) {
		object[string(rune('a'+m.IntN(3)))] = m.value(kinds)
	}
	return object
}

// sameValues reports whether two decoded documents are equal, if null and [] count as an absent field.
func sameValues(a, b any) bool {
	switch a := a.(type) {
	case map[string]any:
		b, ok := b.(map[string]any)
		for _, object := range []map[string]any{a, b} {
			for name := range object {
				ok = ok && (isBlank(a[name]) && isBlank(b[name]) || sameValues(a[name], b[name]))
			}
		}
		return ok
	case []any:
		b, ok := b.([]any)
		ok = ok && len(a) == len(b)
		for i := range a {
			ok = ok && sameValues(a[i], b[i])
		}
		return ok
	}
	return a == b
}

func isBlank(v any) bool {
	array, ok := v.([]any)
	return v == nil || ok && len(array) == 0
}

func TestExpansionNeverDropsAValue(t *testing.T) {
	const documents = 10_000
	for _, mode := range []string{"true", "nulls"} {
		r := newRouter(t, Config{Format: formatDebezium, ValueConverter: "json", ExpandJSON: mode})
		maker := documentMaker{rand.New(rand.NewPCG(1, 2))}
		structured := 0
		for range documents {
			payload, err := json.Marshal(maker.object(maker.kinds(maker.IntN(5))))
			if err != nil {
				t.Fatal(err)
			}

			ev := event()
			ev.Payload = payload
			ev.PayloadType = pgtype.JSONOID
			var rec Record
			if err := r.Route(&ev, &rec); err != nil {
				t.Fatalf("%s, %s: %v", payload, mode, err)
			}

			var written, published any
			if json.Unmarshal(payload, &written) != nil || json.Unmarshal(rec.Value, &published) != nil {
				t.Fatalf("%s, %s: published invalid JSON: %s", payload, mode, rec.Value)
			}
			if published == string(payload) {
				continue
			}

			structured++
			if !sameValues(written, published) {
				t.Fatalf("%s, %s: published %s", payload, mode, rec.Value)
			}
		}
		if structured < documents/2 {
			t.Errorf("%s: only %d of %d payloads were expanded", mode, structured, documents)
		}
	}
}
