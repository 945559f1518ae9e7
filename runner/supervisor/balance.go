package supervisor

import (
	"fmt"
	"slices"

	"walrelay/postgres/leader"
)

// work is a pipeline or one of its shards, as balance sees it.
type work struct {
	pipeline  string
	placement leader.Placement
	target    leader.Replica // the result; 0 if no replica has it and none is able to run it
}

// balance sets the targets so that the replicas' loads differ by at most one, with few moves.
//
// It compares only work that has the same candidates. Each of those replicas knows all of that
// work, so they agree even if their settings or reachable databases differ.
func balance(all []*work) {
	classes := make(map[string][]*work)
	for _, w := range all {
		w.target = w.placement.Assignee
		if len(w.placement.Candidates) > 0 {
			key := fmt.Sprint(w.placement.Candidates)
			classes[key] = append(classes[key], w)
		}
	}

	for _, class := range classes {
		balanceAmong(class[0].placement.Candidates, class)
	}
}

func balanceAmong(replicas []leader.Replica, all []*work) {
	type share struct {
		replica  leader.Replica
		pipeline string
	}

	load := make(map[leader.Replica]int)
	shards := make(map[share]int)
	count := func(w *work, n int) {
		load[w.target] += n
		shards[share{w.target, w.pipeline}] += n
	}
	move := func(w *work, to leader.Replica) {
		count(w, -1)
		w.target = to
		count(w, 1)
	}

	byLoad := func(a, b leader.Replica) int { return load[a] - load[b] }
	for _, w := range all {
		count(w, 1)
	}

	for _, w := range all {
		if !slices.Contains(replicas, w.target) {
			move(w, slices.MinFunc(replicas, byLoad))
		}
	}

	for {
		from, to := slices.MaxFunc(replicas, byLoad), slices.MinFunc(replicas, byLoad)
		if load[from]-load[to] <= 1 {
			return
		}

		// Prefer the pipeline whose shards are spread least evenly.
		excess := func(w *work) int { return shards[share{from, w.pipeline}] - shards[share{to, w.pipeline}] }
		var best *work
		for _, w := range all {
			if w.target == from && (best == nil || excess(w) > excess(best)) {
				best = w
			}
		}
		move(best, to)
	}
}
