package deadletter

import "testing"

func TestKeepsPrecision(t *testing.T) {
	for _, c := range []struct {
		from, to string
		want     bool
	}{
		{"timestamp(6) without time zone", "timestamp without time zone", true},
		{"timestamp with time zone", "timestamp(6) with time zone", true},
		{"timestamp(0) with time zone", "timestamp(3) with time zone", true},
		{"timestamp with time zone", "timestamp(3) with time zone", false},
		{"public.instant", "timestamp with time zone", true},
		{"public.instant", "timestamp(5) with time zone", false},
		{"timestamp(3) with time zone", "public.instant", false},
	} {
		if got := keepsPrecision(c.from, c.to); got != c.want {
			t.Errorf("from %s to %s: got %v, want %v", c.from, c.to, got, c.want)
		}
	}
}
