package simulation

import (
	"cmp"
	"fmt"
	"testing"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// Generated scenarios violate no guarantee if the table has two to four shards, which share the
// dead-letter table and the topics. They poll with odd seeds, and stream with even ones.
func TestShardedScenarios(t *testing.T) {
	n := 20
	if raced {
		n = 4
	}
	for i := range uint64(cmp.Or(*runs, n)) {
		seed := max(1, *seed) + i
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			p := generate(seed, func(g *generator) Setup {
				s := g.configuration()
				for s.After == checkpoint.Keep {
					s = g.configuration()
				}
				s.Shards, s.Mode, s.Mixed, s.State = 2+g.IntN(3), relay.Polling, false, true
				if seed%2 == 0 {
					s.Mode = pick(g, []relay.Mode{relay.WAL, relay.Auto})
				}
				return s
			})
			if r := run(t, p); len(r.Violations) > 0 {
				t.Errorf("%v\n%s\n%s", r.Violations, r.Plan, r.Log)
			}
		})
	}
}
