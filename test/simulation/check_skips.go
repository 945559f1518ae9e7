package simulation

import (
	"regexp"
	"slices"
	"time"

	"walrelay/checkpoint"
)

// skip is a relay's own decision to give up WAL that its slot still held.
type skip struct {
	slot string
	at   time.Time

	leavingKeep bool // the latest stream began a change from keep, and has not completed it
}

// skipReport matches the log line of slot.Apply for an advance, and for a drop by the disk guard.
var skipReport = regexp.MustCompile(`msg="slot (?:advanced" slot=(\w+)|dropped" slot=(\w+) .*reason="slot )`)

func (j *journal) ownSkips() []skip {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.skips)
}

// forgetKeep ends a change from keep, because the database has returned to a time before keep was stored.
func (j *journal) forgetKeep() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.leavingKeep = false
}

// checkSkips verifies that no relay has given up WAL once it had to know that events exist only there.
// No exception covers that, even if the skipped WAL happened to hold no event.
func (w *world) checkSkips(deletesSeen map[string]time.Time) {
	for _, s := range w.log.ownSkips() {
		keeps := w.plan.Setup.After == checkpoint.Keep && !w.plan.Setup.LeavesKeep || s.leavingKeep
		if seen := deletesSeen[s.slot]; keeps || !seen.IsZero() && seen.Before(s.at) {
			w.violateAt(s.at.Sub(w.began), Delivered, "a relay dropped or advanced slot %s although events exist only in the WAL", s.slot)
		}
	}
}
