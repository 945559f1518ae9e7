package walsender

import (
	"testing"
	"time"
)

func TestReadDelay(t *testing.T) {
	for _, c := range []struct {
		name      string
		gap, late int64 // microseconds
		min, max  time.Duration
	}{
		{"low commit rate", 5000, 3000, 0, 0},
		{"high rate, fast server", 500, 200, 100 * time.Microsecond, 200 * time.Microsecond},
		{"high rate, slow server", 500, 3000, 2500 * time.Microsecond, 3 * time.Millisecond},
		{"high rate, very slow server", 500, 80_000, maxReadDelay, maxReadDelay},
		{"clock moves backwards", 500, -80_000, 0, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			var p pace
			at := int64(1e15)
			for range 200 {
				at += c.gap
				p.committed(at, at+c.late)
			}
			if got := p.readDelay(); got < c.min || got > c.max {
				t.Errorf("delay %v, want %v to %v", got, c.min, c.max)
			}

			for range 100 {
				at += 10_000
				p.committed(at, at+c.late)
			}
			if got := p.readDelay(); got != 0 {
				t.Errorf("delay %v after the commit rate dropped, want 0", got)
			}
		})
	}
}
