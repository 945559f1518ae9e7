package pgarray

import "testing"

func TestLiteral(t *testing.T) {
	for want, elements := range map[string][]string{
		`{}`:                  nil,
		`{""}`:                {""},
		`{"NULL","a,b","{}"}`: {"NULL", "a,b", "{}"},
		`{"\"\\"}`:            {`"\`},
		"{\"\xff\"}":          {"\xff"},
	} {
		if got := Literal(elements); string(got) != want {
			t.Errorf("%q: got %s, want %s", elements, got, want)
		}
	}
}

func TestBuilderReusesItsMemory(t *testing.T) {
	var b Builder
	allocations := testing.AllocsPerRun(10, func() {
		b.Reset()
		b.AddNull()
		b.Add("a")
		if got := b.Bytes(); string(got) != `{NULL,"a"}` {
			t.Errorf("got %s", got)
		}
	})
	if allocations > 0 {
		t.Errorf("%v allocations", allocations)
	}
}
