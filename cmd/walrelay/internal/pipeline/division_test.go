package pipeline

import (
	"testing"

	"walrelay/internal/store/leader"
)

func TestObjectionMovesOnlyItsTable(t *testing.T) {
	replicas := []leader.Replica{11, 22, 33}
	for table := range uint32(100) {
		first := owner(table, replicas, nil)
		second := owner(table, replicas, []leader.Replica{first})
		if second == first || second == 0 {
			t.Fatalf("table %d: replica %d objects, and the owner is %d", table, first, second)
		}
		if got := owner(table, replicas, []leader.Replica{second}); got != first {
			t.Errorf("table %d: the objection of another replica moves it from %d to %d", table, first, got)
		}
		if got := owner(table, replicas, replicas); got != first {
			t.Errorf("table %d: all replicas object, and the owner is %d instead of %d", table, got, first)
		}
	}
}
