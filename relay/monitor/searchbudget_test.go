package monitor

import (
	"testing"
	"time"

	"walrelay/relay/monitor/probe"
)

func TestSearchBudget(t *testing.T) {
	const samples = 720 // an hour
	for name, c := range map[string]struct {
		head probe.Head
		want int // searches
	}{
		"no old snapshot":            {probe.Head{Rows: 3, Pages: 400}, samples},
		"a backlog of large rows":    {probe.Head{Rows: 1000, Pages: 1000}, samples},
		"old snapshot, idle":         {probe.Head{Pages: 6000}, 60},
		"older snapshot, idle":       {probe.Head{Pages: 60_000}, 6},
		"older snapshot, under load": {probe.Head{Rows: 3, Pages: 60_000}, 6},
	} {
		var budget searchBudget
		var previous time.Time
		at := time.Now()
		searches := 0
		inSequence := 0
		for range samples {
			switch {
			case !budget.exhausted(at):
				budget.spend(at, previous, c.head)
				searches = searches + 1
				inSequence = inSequence + 1
			case inSequence == 1 && c.head.Rows > 0:
				t.Fatalf("%s: pending rows were not searched for again", name)
			default:
				inSequence = 0
			}
			previous = at
			at = at.Add(sampleInterval)
		}
		if searches != c.want {
			t.Errorf("%s: %d searches, want %d", name, searches, c.want)
		}
	}
}

func TestAnySignOfWaitingOverridesTheBudget(t *testing.T) {
	for name, change := range map[string]func(s, last *sample, snap *Snapshot){
		"no leader":          func(s, _ *sample, _ *Snapshot) { s.HasLeader = false },
		"paused":             func(s, _ *sample, _ *Snapshot) { s.Paused.Since = time.Now() },
		"the slot lags":      func(s, _ *sample, _ *Snapshot) { s.Slot, s.SlotLag = &SlotState{}, &slotLag{Unpublished: behindAfter} },
		"a row remained":     func(_, last *sample, _ *Snapshot) { last.Oldest = sampleInterval - time.Second },
		"unknown backlog":    func(_, last *sample, _ *Snapshot) { last.Counted = false },
		"a topic is missing": func(_, _ *sample, snap *Snapshot) { snap.OldestQueued = sampleInterval },
		"Kafka is slow":      func(_, _ *sample, snap *Snapshot) { snap.OldestInFlight = sampleInterval },
	} {
		s := sample{HasLeader: true}
		last := sample{Counted: true, Pending: 3}
		snap := Snapshot{}
		if !s.flowing(&last, snap) {
			t.Fatal("a healthy relay ignores the budget")
		}
		if change(&s, &last, &snap); s.flowing(&last, snap) {
			t.Errorf("%s: the budget applies", name)
		}
	}
}
