package simulation

import (
	"cmp"
	"fmt"
	"testing"
)

// Generated scenarios violate no guarantee if the table has two to four shards, which share the
// dead-letter table and the topics.
func TestShardedScenarios(t *testing.T) {
	n := 20
	if raced {
		n = 4
	}
	for i := range uint64(cmp.Or(*runs, n)) {
		seed := max(1, *seed) + i
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			if r := run(t, generateSharded(seed)); len(r.Violations) > 0 {
				t.Errorf("%v\n%s\n%s", r.Violations, r.Plan, r.Log)
			}
		})
	}
}
