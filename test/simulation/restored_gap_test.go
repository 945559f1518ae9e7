package simulation

import (
	"strings"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// The backup was taken while the relay waited for the operator to recover from a lost slot. Restoring it undoes that
// recovery although the slot is valid, so the relay must ask for it again.
func TestRestoreReopensAGap(t *testing.T) {
	const ms = time.Millisecond
	setup := withStateTable(relay.WAL)
	setup.After = checkpoint.Keep
	setup.Delay = 5 * ms
	setup.Early = false
	r := mustPass(t, Plan{Setup: setup, Expect: []Exception{Missed, Forgotten}, Steps: []Step{
		{At: 3978 * ms, Do: Write{Seed: 1, Rows: 2, Keys: 1}},
		{At: 3990 * ms, Do: DropSlot{}},
		{At: 5695 * ms, Do: Write{Seed: 2, Rows: 1, Keys: 1}},
		{At: 12 * time.Second, Do: Restore{Age: 6500 * ms, Down: time.Second}},
	}})
	if n := strings.Count(r.Log, "ended: the slot of table public.outbox is gone"); n != 2 {
		t.Errorf("the relay asked %d times for a recovery, want 2:\n%s", n, r.Log)
	}
}
