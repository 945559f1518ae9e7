package simulation

import (
	"cmp"
	"fmt"
	"testing"
)

// Generated scenarios violate no guarantee if their transactions mix rows and logical messages.
func TestMessageScenarios(t *testing.T) {
	n := 20
	if raced {
		n = 4
	}
	for i := range uint64(cmp.Or(*runs, n)) {
		seed := max(1, *seed) + i
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			if r := run(t, generateWithMessages(seed)); len(r.Violations) > 0 {
				reportFailure(t, r, *details > 0)
			}
		})
	}
}
