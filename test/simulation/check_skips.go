package simulation

import (
	"slices"
	"time"

	"walrelay/checkpoint"
)

// checkSkips verifies that no relay has given up WAL once it had to know that events exist only there.
// No exception covers that, even if the skipped WAL happened to hold no event.
func (w *world) checkSkips(deletesSeen map[string]time.Time) {
	for _, s := range w.history.Skips {
		settles := slices.ContainsFunc(w.exited, func(p *process) bool { return p.host == s.Process && p.after != checkpoint.Keep })
		knows := !settles || s.StoredKeep || precedes(deletesSeen[s.Slot], s.At)
		if knows && !w.allow(unusedSlot.when(s.Unused)) {
			w.violateAt(s.At.Sub(w.began), Delivered, "%s dropped or advanced slot %s although events exist only in the WAL", s.Process, s.Slot)
		}
	}
}
