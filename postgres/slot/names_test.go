package slot

import (
	"strings"
	"testing"
)

func TestAreAlternatives(t *testing.T) {
	long := "walrelay_" + strings.Repeat("x", 50)
	for _, c := range []struct {
		a, b string
		want bool
	}{
		{"walrelay", "walrelay_db16384", true},
		{"walrelay_1of2", "walrelay_1of2_db16384", true},
		{long, DatabasePrefix(long) + "16384", true},
		{"walrelay", "walrelay", false},
		{"walrelay", "walrelay_db", false},
		{"walrelay", "walrelay_dbevents", false},
		{"walrelay", "walrelay_events_db16384", false},
		{"walrelay", "16384", false},
	} {
		if AreAlternatives(c.a, c.b) != c.want || AreAlternatives(c.b, c.a) != c.want {
			t.Errorf("%s and %s: want %t in both orders", c.a, c.b, c.want)
		}
	}
}
