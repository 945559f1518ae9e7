package inbox

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestRetryGate(t *testing.T) {
	for name, c := range map[string]struct {
		takes, wantWait time.Duration
		fails, wantTurn bool
	}{
		"a quick success": {takes: 10 * time.Millisecond, wantWait: 10 * time.Millisecond, wantTurn: true},
		"a quick failure": {takes: 10 * time.Millisecond, fails: true, wantWait: 10 * time.Millisecond},
		"a slow retry":    {takes: time.Second, wantWait: maxTurnWait},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newRetryGate()
				if !g.enter() {
					t.Fatal("a new gate is closed")
				}
				time.AfterFunc(c.takes, func() {
					if c.fails {
						g.closeFor(retryPause)
					}
					g.leave()
				})

				began := time.Now()
				if turn := g.enter(); turn != c.wantTurn || time.Since(began) != c.wantWait {
					t.Fatalf("the second partition got %t after %s, want %t after %s", turn, time.Since(began), c.wantTurn, c.wantWait)
				}
				if c.wantTurn {
					return
				}

				if g.enter() || time.Since(began) != c.wantWait {
					t.Error("the next event has waited or retried during the pause")
				}
				time.Sleep(slowRetryFactor * maxTurnWait)
				if !g.enter() {
					t.Error("the gate has stayed closed")
				}
			})
		})
	}
}
