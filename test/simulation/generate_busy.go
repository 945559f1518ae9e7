package simulation

import (
	"math/rand/v2"
	"slices"
	"time"
)

// busy delays the walsenders in a third of the plans. Half of the delays surround another step, so that faults
// and unusual writes meet a late stream.
func busy(p Plan) Plan {
	g := &generator{Rand: rand.New(rand.NewPCG(p.Seed, 0x62757379)), length: p.Steps[len(p.Steps)-1].At}
	if !g.one(3) {
		return p
	}

	var anchors []time.Duration
	for _, step := range p.Steps {
		if w, ok := step.Do.(Write); isFault(step.Do) || ok && w.Delete {
			anchors = append(anchors, step.At)
		}
	}

	for n := range uint64(1 + g.IntN(3)) {
		at := g.moment()
		if len(anchors) > 0 && g.one(2) {
			at = max(0, pick(g, anchors)-g.between(time.Second, 4*time.Second).Truncate(time.Millisecond))
		}

		a := BusyWalsender{For: g.between(2*time.Second, 20*time.Second), Rows: pick(g, []int{0, 0, 1, 10})}
		if g.one(3) {
			a.Pace = g.between(50*time.Millisecond, time.Second)
		}

		p.Steps = append(p.Steps, Step{At: at, Do: a})
		for i := range uint64(12) {
			w := Write{Seed: p.Seed<<20 | 1<<19 | 1<<17 | n<<8 | i, Rows: 1 + g.IntN(8), Keys: 3, How: pick(g, []How{Plain, Plain, Plain, Hidden, Async, Slow})}
			p.Steps = append(p.Steps, Step{At: at + time.Duration(i)*a.For/12, Do: w})
		}
		if g.one(2) {
			faults := slices.Concat(relayFaults, pick(g, [][]fault{kafkaFaults[1:], postgresFaults}))
			if p.Setup.State && g.one(2) {
				faults = slices.Concat(rollbackFaults, setupFaults(p.Setup))
			}
			p.Steps = append(p.Steps, Step{At: at + g.between(time.Second, a.For), Do: pick(g, faults)(g)})
		}
	}
	p.Steps = sorted(p.Steps)
	return p
}

func isFault(a Action) bool {
	switch a := a.(type) {
	case Write:
		return a.Poison != NoPoison
	case Reconfigure:
		return a.Kill || a.Set[allowList] != ""
	case Term, Housekeeping, AddColumn, LongTransaction, Erase:
		return false
	}
	return true
}
