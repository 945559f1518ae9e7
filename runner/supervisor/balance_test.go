package supervisor

import (
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"walrelay/postgres/leader"
)

func TestBalanceIsEvenAndStable(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		replicas := []leader.Replica{1, 2, 3, 4}[:rapid.IntRange(1, 4).Draw(t, "replicas")]
		var all []*work
		for _, assignee := range rapid.SliceOf(rapid.IntRange(0, 5)).Draw(t, "assignees") {
			all = append(all, &work{placement: leader.Placement{Assignee: leader.Replica(assignee), Candidates: replicas}})
		}

		balance(all)
		load := make([]int, len(replicas))
		for _, w := range all {
			load[slices.Index(replicas, w.target)]++
			w.placement.Assignee = w.target
		}
		if slices.Max(load)-slices.Min(load) > 1 {
			t.Fatalf("uneven loads %v", load)
		}
		if balance(all); slices.ContainsFunc(all, func(w *work) bool { return w.target != w.placement.Assignee }) {
			t.Fatal("balanced work was moved again")
		}
	})
}

func TestJoiningReplicaGetsShardsOfEachPipeline(t *testing.T) {
	all := []*work{{pipeline: "no candidate", placement: leader.Placement{Assignee: 1}}}
	for _, name := range "aaaabbbb" {
		all = append(all, &work{pipeline: string(name), placement: leader.Placement{Assignee: 1, Candidates: []leader.Replica{1, 2}}})
	}

	balance(all)
	moved := map[string]int{}
	for _, w := range all {
		if w.target != 1 {
			moved[w.pipeline]++
		}
	}
	if want := map[string]int{"a": 2, "b": 2}; !maps.Equal(moved, want) {
		t.Errorf("moved %v, want %v", moved, want)
	}
}
