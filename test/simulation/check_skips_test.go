package simulation

import (
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/test/pgfake"
)

// The relay logs nothing here, so the verdict can come only from the server's history and the configuration.
func TestSkipsAreJudgedByFacts(t *testing.T) {
	for name, c := range map[string]struct {
		after       checkpoint.AfterPublish
		storedKeep  bool
		deletesSeen time.Duration // relative to the skip; 0: never
		violations  int
	}{
		"mark":               {after: checkpoint.Mark},
		"keep":               {after: checkpoint.Keep, violations: 1},
		"leaving keep":       {after: checkpoint.Mark, storedKeep: true, violations: 1},
		"deletes seen":       {after: checkpoint.Mark, deletesSeen: -time.Second, violations: 1},
		"deletes seen later": {after: checkpoint.Mark, deletesSeen: time.Second},
	} {
		w := stage(t, exceptions, func(s *scene) {
			s.first.after = c.after
			s.history.Skips = []pgfake.Skip{{Activity: acting(s.first)[0], Slot: s.slot(), StoredKeep: c.storedKeep}}
			s.checkSkips(either(c.deletesSeen != 0, map[string]time.Time{s.slot(): time.Now().Add(c.deletesSeen)}, nil))
		})
		if len(w.broken) != c.violations {
			t.Errorf("%s: got violations %v, want %d", name, w.broken, c.violations)
		}
	}
}
