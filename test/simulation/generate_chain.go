package simulation

import (
	"math/rand/v2"
	"slices"
	"time"
)

// chained adds a Chain and a standby to a fifth of the plans. The chain writes and locks the rows of one key in some
// phase, and then injects faults as Kafka acknowledges those rows, or as a session ends.
func chained(p Plan) Plan {
	g := &generator{Rand: rand.New(rand.NewPCG(p.Seed, 0x636861696e)), length: p.Steps[len(p.Steps)-1].At}
	if !g.one(5) {
		return p
	}
	if !p.Setup.LeavesKeep { // its rollout is planned for a number of relays
		p.Setup.Relays = 2
	}
	p.Setup.Delay = max(p.Setup.Delay, cueInterval) // otherwise a phase can begin and end at the same instant
	rows := Write{Seed: p.Seed<<20 | 1<<19 | 1<<16, Rows: 2 + g.IntN(30), Keys: 1, Only: 3}
	if p.Setup.BatchRows <= 100 { // a relay can then fail between two batches
		rows.Rows += p.Setup.BatchRows
	}
	var chain Chain
	var cue Cue = AtOnce{}
	if p.Setup.State {
		cue = pick(g, []InPhase{"copying", "copying", "polling", "streaming"})
	}
	if p.Setup.State && cue != InPhase("streaming") { // a relay leaves the stream, and later returns to it
		leave := pick(g, []Action{DropSlot{}, LoseSlot{}, FailStream{g.between(time.Second, 5*time.Second)}})
		chain = append(chain, Link{AtOnce{}, 0, leave})
	}
	chain = append(chain, Link{cue, 0, LockedWrite{rows, g.between(time.Second, 30*time.Second)}})
	// The first fault mostly lets the standby take over from a relay that survives, and the others meet the rows as they are sent again.
	first := Link{On: pick(g, []Cue{SessionEnd{}, SessionEnd{}, Acked{rows.Seed, rows.Rows - 1}}), Do: g.cuedFault()}
	if !g.one(3) {
		first.Do = ToLeader{Unplug{0, g.between(2*time.Second, 10*time.Second).Truncate(time.Millisecond)}}
	}
	chain = append(chain, first)
	for range 1 + g.IntN(2) {
		link := Link{On: Acked{rows.Seed, g.skewed(rows.Rows - 1)}, Do: g.cuedFault()}
		if g.one(4) {
			link.After = g.between(0, 2*time.Second).Truncate(time.Millisecond)
		}
		chain = append(chain, link)
	}
	p.Steps = sorted(append(p.Steps, Step{g.moment(), chain}))
	return p
}

// cuedFault draws a fault of the leader, or less often one of any relay or of PostgreSQL's connections.
func (g *generator) cuedFault() Action {
	if g.one(5) {
		return pick(g, append(slices.Clip(relayFaults), func(g *generator) Action { return Terminate{g.one(2)} }))(g)
	}
	down := g.between(0, 20*time.Second).Truncate(time.Millisecond)
	return ToLeader{pick(g, []Action{Unplug{0, down}, Kill{0, down}, Kill{0, down}, Term{0, g.between(0, 12*time.Second), down}})}
}
