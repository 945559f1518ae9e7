package simulation

import (
	"fmt"
	"testing"
	"time"
)

// suspend stops a relay while it reads its next event, as SIGSTOP or a paused virtual machine would.
type suspend struct {
	relay  int
	length time.Duration
}

func (a suspend) String() string {
	return fmt.Sprintf("relay %d is suspended for %v", a.relay, a.length)
}

func (a suspend) do(w *world) {
	p := w.replicas[a.relay].process()
	p.suspension.Store(int64(a.length))
	w.pg.Checker().Excuse(p.host)
	w.later(a.length+time.Second, func() { w.pg.Checker().Expect(p.host) })
}

// A relay can lose the advisory lock without noticing. The rows in its buffers must not be published
// after the next leader's events.
func TestFormerLeaderDiscardsBufferedRows(t *testing.T) {
	const s, ms = time.Second, time.Millisecond
	for name, plan := range map[string][]Step{
		"terminated during a stall": steps(load(s, 12*s, 50*ms), []Step{ // seed 600182
			{At: 5 * s, Do: StallPostgres{Relay: 0, For: 12 * s}}, {At: 6 * s, Do: Terminate{Replication: true}},
		}),
		"suspended beyond its lease": steps(load(s, 3*s, s), load(6*s, 8*s, s), []Step{
			{At: 4 * s, Do: suspend{length: 90 * s}}, {At: 5 * s, Do: Write{Seed: 1, Rows: 30, Keys: 3}}, {At: 100 * s, Do: flowing{}},
		}),
	} {
		for _, setup := range paired(streams()) {
			t.Run(name+"/"+short(setup), func(t *testing.T) {
				t.Parallel()
				mustPass(t, Plan{Setup: setup, Steps: plan})
			})
		}
	}
}
