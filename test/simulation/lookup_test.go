package simulation

import (
	"strings"
	"testing"
	"time"

	"walrelay/relay"
)

// A process that did not poll a replayed row looks it up in the table. If that fails, the next session
// must look again: it skips a row that was polled, and publishes one that the application has deleted.
func TestFailedLookupOfAReplayedRowIsRepeated(t *testing.T) { // seed 721505217
	const s = time.Second
	for rows, write := range map[string]Write{
		"polled rows":  {Seed: 1, Rows: 3, Keys: 1},
		"deleted rows": {Seed: 1, Rows: 3, Keys: 1, Delete: true},
	} {
		for connection, fault := range map[string]Terminate{"SQL": {}, "replication": {Replication: true}} {
			t.Run(rows+"/"+connection, func(t *testing.T) {
				t.Parallel()
				setup := withStateTable(relay.Auto)
				setup.Retry = 15 * s
				setup.Delay = 5 * time.Millisecond
				r := mustPass(t, Plan{Setup: setup, Steps: []Step{
					{At: 2 * s, Do: FailStream{For: 3 * s}},
					{At: 3 * s, Do: write},
					{At: 8 * s, Do: Kill{Relay: 0, Down: s}},
					{At: 8 * s, Do: terminateDuringLookup{Terminate: fault}},
				}})
				if r.Records != 3 || !strings.Contains(r.Log, "look up row") {
					t.Errorf("%d records; want 3, after a failed lookup\n%s", r.Records, r.Log)
				}
			})
		}
	}
}

// terminateDuringLookup locks the table once the handover is complete, and ends connections while the
// stream's first lookup waits for that lock.
type terminateDuringLookup struct{ Terminate }

func (a terminateDuringLookup) String() string {
	return "during the first lookup after the handover, " + a.Terminate.String()
}

func (a terminateDuringLookup) do(w *world) {
	if w.storedPhase() != "streaming" {
		w.later(time.Millisecond, func() { a.do(w) })
		return
	}
	LockTable{For: time.Second}.do(w)
	w.later(500*time.Millisecond, func() { a.Terminate.do(w) })
}
