package simulation

import "testing"

// Generated scenarios violate no guarantee if their transactions mix rows and logical messages.
func TestMessageScenarios(t *testing.T) {
	forEachSeed(t, func(t *testing.T, seed uint64) {
		if r := run(t, generateWithMessages(seed)); len(r.Violations) > 0 {
			reportFailure(t, r, *details > 0)
		}
	})
}
