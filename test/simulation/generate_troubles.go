package simulation

import (
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// smallTopic is the topic of the rows of a small plan.
const smallTopic = "app.order.created"

// troubles are the kinds of step of one small plan.
type troubles struct {
	transactions []fault
	stops        []fault // end a session
	obstacles    []fault // keep events from Kafka for a while; may be empty
	detours      []fault // make a relay read the table; may be empty
}

func (g *generator) drawTroubles(p Plan) troubles {
	t := troubles{transactions: g.smallWrites(p.Seed), stops: g.some(smallStops(p.Setup), 1+g.IntN(3))}
	if !g.one(3) {
		t.obstacles = g.some(smallObstacles(p.Setup), 1+g.IntN(2))
	}
	if p.Setup.Mode != relay.Polling && !g.one(3) {
		t.detours = g.some(smallDetours(p.Setup), 1+g.IntN(2))
	}
	return t
}

func (g *generator) some(of []fault, n int) []fault {
	g.Shuffle(len(of), func(i, j int) { of[i], of[j] = of[j], of[i] })
	return of[:min(n, len(of))]
}

func (g *generator) lasting(from, to time.Duration) time.Duration {
	return g.between(from, to).Truncate(time.Millisecond)
}

// smallWrites decides for the whole plan whether transactions have locked, unpublishable, deleted or late rows. Those
// leave something unfinished, and only then does a stop matter.
func (g *generator) smallWrites(seed uint64) []fault {
	locks, poisons, deletes, late := !g.one(3), g.one(3), g.one(5), g.one(5)
	manyTopics := g.one(4)
	longest, n := pick(g, []time.Duration{6 * time.Second, 30 * time.Second}), seed<<20
	return []fault{func(g *generator) Action {
		n++
		w := Write{Seed: n, Rows: 1 + g.IntN(7), Keys: 1, Only: pick(g, []int{1, 1, 2}), Delete: deletes && g.one(2)}
		if manyTopics {
			w.Rows, w.Only = 3*w.Rows, 0
		}
		if poisons && g.one(2) {
			w.Poison = Unroutable
		}
		if late && g.one(2) {
			w.How = pick(g, []How{Hidden, Slow})
		}
		if locks && !w.Delete && w.How == Plain && !g.one(4) {
			return LockedWrite{w, g.lasting(longest/2, longest)}
		}
		return w
	}}
}

func smallStops(s Setup) []fault {
	down := func(g *generator) time.Duration { return pick(g, []time.Duration{0, 0, 5 * time.Second}) }
	faults := []fault{
		func(g *generator) Action { return ToCaller{Kill{0, down(g)}} },
		func(g *generator) Action { return ToCaller{Unplug{0, 100*time.Millisecond + down(g)}} },
		func(g *generator) Action { return ToCaller{Term{0, 12 * time.Second, down(g)}} },
		func(g *generator) Action {
			return pick(g, []Action{Terminate{g.one(2)}, ToCaller{StallPostgres{0, g.lasting(time.Second, 25*time.Second)}}})
		},
		func(g *generator) Action {
			return pick(g, []Action{Crash{Down: 100 * time.Millisecond}, ToCaller{Blackout{Down: 100 * time.Millisecond}}})
		},
		func(g *generator) Action {
			return pick(g, []Action{Promote{Bare: true}, Promote{Txns: g.IntN(4)}, Restore{Age: g.lasting(0, 4*time.Second)}})
		},
	}
	if halt := (Settings{"RELAY_ON_POISON": string(relay.Halt)}); s.DeadLetters && !s.Default && compatible(s, halt) {
		faults = append(faults, func(g *generator) Action {
			return Reconfigure{Set: halt, For: g.lasting(2*time.Second, 6*time.Second), Kill: true}
		})
	}
	return faults
}

func smallObstacles(s Setup) []fault {
	lasts := func(g *generator) time.Duration { return g.lasting(time.Second, 8*time.Second) }
	faults := []fault{
		func(g *generator) Action {
			return pick(g, []Action{LockTable{lasts(g)}, LongTransaction{lasts(g)}, Erase{2}})
		},
		func(g *generator) Action { return ProduceError{kerr.InvalidRecord, 1 + g.IntN(3), lasts(g)} },
		func(g *generator) Action { return CloseTopic{Topic: smallTopic, Exists: g.one(2), For: lasts(g)} },
	}
	if s.State {
		faults = append(faults, func(g *generator) Action { return LockState{lasts(g)} })
	}
	if s.State && s.DeadLetters {
		pause := func(g *generator) Action { return Pause{smallTopic, 3 * lasts(g)} }
		faults = append(faults, pause, pause, pause)
	}
	if s.DeadLetters && !s.Default {
		change := func(g *generator) Action {
			return Reconfigure{Set: Settings{allowList: "own.*"}, For: 3 * lasts(g), Kill: g.one(2)}
		}
		faults = append(faults, change, change)
	}
	return faults
}

func smallDetours(s Setup) []fault {
	lasts := func(g *generator) time.Duration { return g.lasting(time.Second, 5*time.Second) }
	faults := []fault{
		func(*generator) Action { return DropSlot{} },
		func(g *generator) Action { return pick(g, []Action{LoseSlot{}, LoseSlot{}, ReplaceSlot{}}) },
		func(g *generator) Action { return pick(g, []Action{LoseSlot{}, ReplaceSlot{}}) },
		func(g *generator) Action { return Unpublish{lasts(g)} },
	}
	if s.After != checkpoint.Keep {
		faults = append(faults, func(g *generator) Action { return FailStream{lasts(g)} })
	}
	if s.After == checkpoint.Mark {
		faults = append(faults, func(g *generator) Action { return Unmark{1 + g.IntN(3)} })
	}
	if s.LeavesKeep {
		change := func(g *generator) Action {
			return ChangeAfter{To: pick(g, []checkpoint.AfterPublish{checkpoint.Mark, checkpoint.Mark, checkpoint.Keep})}
		}
		faults = append(faults, change, change, change, change)
	}
	return faults
}
