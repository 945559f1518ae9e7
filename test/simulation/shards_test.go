package simulation

import (
	"cmp"
	"fmt"
	"testing"
)

// Generated scenarios violate no guarantee if the table has two to four shards, which share the
// dead-letter table and the topics.
func TestShardedScenarios(t *testing.T) {
	forEachSeed(t, func(t *testing.T, seed uint64) {
		if r := run(t, generateSharded(seed)); len(r.Violations) > 0 {
			t.Errorf("%v\n%s\n%s", r.Violations, r.Plan, r.Log)
		}
	})
}

// forEachSeed runs a parallel subtest for each seed that -sim.seed and -sim.runs select.
func forEachSeed(t *testing.T, test func(t *testing.T, seed uint64)) {
	n := 20
	if raced {
		n = 4
	}
	for i := range uint64(cmp.Or(*runs, n)) {
		seed := max(1, *seed) + i
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			test(t, seed)
		})
	}
}
