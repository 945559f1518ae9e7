package simulation

import (
	"testing"
	"time"

	"walrelay/checkpoint"
)

// A session starts by validating OUTBOX_PENDING and OUTBOX_PUBLISHED on the server. Losing the
// connection then must cause a reconnect, not a configuration error.
func TestConnectionsEndWhileTheStatusIsRead(t *testing.T) {
	p := Plan{
		Setup: plain(checkpoint.Mark),
		Steps: append(every(3*time.Second, 60*time.Second, 731*time.Millisecond, Terminate{}), few(time.Second), few(65*time.Second)),
	}

	p.Setup.Delay = 30 * time.Millisecond
	p.Setup.Shape = Shape{Status: true}
	p.Steps = sorted(p.Steps)
	r := run(t, p)
	if len(r.Violations) > 0 {
		t.Errorf("%v\n%s", r.Violations, r.Log)
	}
}
