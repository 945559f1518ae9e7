package simulation

import (
	"math/rand/v2"
	"time"
)

// inProgress gives every second plan a logical_decoding_work_mem so low that PostgreSQL sends many
// transactions while they are in progress, and gives some of them savepoints and other work.
func inProgress(p Plan) Plan {
	g := &generator{Rand: rand.New(rand.NewPCG(p.Seed, 0x70726f746f32)), length: p.Steps[len(p.Steps)-1].At}
	if g.one(2) {
		return p
	}

	p.Setup.WorkMem = pick(g, []int{512, 4 << 10, 64 << 10})
	for i, step := range p.Steps {
		if w, ok := step.Do.(Write); ok && g.one(3) {
			w.Bulk = g.IntN(2 * p.Setup.WorkMem)
			w.Released = g.one(2)
			w.RolledBack = g.skewed(20)
			p.Steps[i].Do = w
		}
	}

	if g.one(8) {
		p.Steps = append(p.Steps, Step{At: g.moment(), Do: overflowing(p.Seed<<20|1<<19|1<<18, pick(g, []How{Plain, Slow, Aborted}))})
	}
	for range 3 { // restart_lsn advances, so that a relay returns to protocol 2
		p.Steps = append(p.Steps, Step{At: g.moment() + 5*time.Second, Do: Housekeeping{Noise: 1}})
	}
	p.Steps = sorted(p.Steps)
	return p
}

// overflowing returns a transaction of about 5 MiB, more than a relay holds by default.
func overflowing(seed uint64, how How) Write {
	return Write{Seed: seed, Rows: 850, Size: 12 << 10, Keys: 5, How: how}
}
