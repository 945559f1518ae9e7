package supervisor

import (
	"testing"
	"time"

	"walrelay/polling/pool"
	"walrelay/postgres/leader"
	"walrelay/runner/discovery"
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

// newReplica returns the watcher of a replica whose startupTime has passed.
func newReplica() *watcher {
	g := &Group{replica: 1, created: time.Now().Add(-startupTime)}
	g.watchers = []*watcher{{health: &Pipeline{group: g, db: &database{}}}}
	g.watchers[0].health.current.Store(&instance{})
	return g.watchers[0]
}

// joins reports whether w joins another replica, which publishes table 7.
func joins(w *watcher) bool {
	p := &tablePool{Pool: &pool.Pool{}}
	w.pool.Store(p)
	others := map[leader.Unit]leader.Placement{p.division.unit: {Candidates: []leader.Replica{2}}}
	w.health.group.decide(w.health.db, round{placements: others, led: map[uint32]bool{7: true}})
	return p.division.joined
}

func TestReplicaThatSkipsAPublishedTableStopsTheRollout(t *testing.T) {
	for table, published := range map[uint32]bool{7: true, 8: false} {
		w := newReplica()
		w.recordScan([]discovery.Entry{{Table: discovery.Table{OID: table}, OverBudget: true}})
		if !w.health.group.needsLeaders(w.health.db) {
			t.Error("a replica without a pool does not ask who publishes its skipped table")
		}
		if joined, blocks := joins(w), w.health.blocksReplica(); joined == published || blocks != published {
			t.Errorf("table %d: joined is %t, and blocksReplica is %t", table, joined, blocks)
		}
	}
}

func TestReplicaNeedsARecentScan(t *testing.T) {
	w := newReplica()
	if joins(w) {
		t.Error("it joins before its first scan")
	}

	w.recordScan(nil)
	if !joins(w) {
		t.Error("it does not join after a scan")
	}
	w.lastScan.at = w.lastScan.at.Add(-scanLifetime)
	if joins(w) {
		t.Error("it joins although its scans fail")
	}
}

func TestUnreadyTableBlocksTheReplicaOnlyIfAnotherPublishesIt(t *testing.T) {
	p := newReplica().health
	for _, elsewhere := range []bool{false, true} {
		p.assignment.ledElsewhere = elsewhere
		if got := p.blocksReplica(); got != elsewhere {
			t.Errorf("ledElsewhere is %t, and blocksReplica is %t", elsewhere, got)
		}
	}
}
