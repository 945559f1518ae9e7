package shard

import (
	"strings"
	"testing"
)

// Existing slots and publications depend on these values.
func TestStoredFormsAreStable(t *testing.T) {
	for got, want := range map[string]string{
		ID{}.Name("walrelay"):     "walrelay",
		ID{2, 4}.Name("walrelay"): "walrelay_2of4",
		ID{1, 4}.OwnsSQL("k"):     `COALESCE(abs(hashtextextended(k COLLATE "C", 0) % 4) = 0, true)`,
		ID{4, 4}.OwnsSQL("k"):     `COALESCE(abs(hashtextextended(k COLLATE "C", 0) % 4) = 3, false)`,
	} {
		if got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestLongNamesStayDistinct(t *testing.T) {
	seen := map[string]bool{}
	for _, end := range []string{"a", "b"} {
		for _, id := range All(MaxCount) {
			name := id.Name(strings.Repeat("x", 62) + end)
			if len(name) > 63 || seen[name] {
				t.Errorf("shard %v: %q is too long or not unique", id, name)
			}
			seen[name] = true
		}
	}
}
