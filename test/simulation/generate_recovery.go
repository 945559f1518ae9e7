package simulation

import (
	"slices"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// generateRecovery returns a plan that puts at risk the record of what is published. Other themes rarely do. Every other
// plan lacks walrelay_state, and restarts PostgreSQL or loses the slot. The rest fail over or restore a backup.
func generateRecovery(seed uint64) Plan {
	return vary(generateThemed(seed, func(g *generator) Setup {
		s := g.configuration()
		stateless := g.one(2)
		for s.State == stateless || stateless && s.Mode == relay.Polling {
			s = g.configuration()
		}
		s.Messages = s.After == checkpoint.Keep && s.DeadLetters && s.State && g.one(3)
		return s
	}, (*generator).recoveryFaults))
}

// recoveryFaults injects at least one fault of the theme. The few others make relays restart and lag.
func (g *generator) recoveryFaults(s Setup) []Step {
	theme := rollbackFaults
	if !s.State {
		theme = pick(g, [][]fault{restartFaults, slotFaults, slices.Concat(rollbackFaults, restartFaults, slotFaults)})
	}
	steps := slices.Concat(g.inject(theme, 1+g.skewed(3)), g.inject(slices.Concat(relayFaults, relayFaults, kafkaFaults), g.skewed(3)))
	return append(steps, g.inject(setupFaults(s), g.skewed(2))...)
}

var rollbackFaults = []fault{
	func(g *generator) Action {
		return Restore{Age: g.between(0, 5*time.Second), Down: g.between(0, 3*time.Second)}
	},
	func(g *generator) Action {
		return Promote{Txns: 1 + g.skewed(8), Down: g.between(0, 3*time.Second), NoSlots: g.one(2)}
	},
	func(g *generator) Action {
		return Promote{Down: g.between(0, 3*time.Second), Bare: true, NoSlots: g.one(2)}
	},
}

var restartFaults = []fault{
	func(g *generator) Action {
		return Crash{Down: g.between(0, 5*time.Second), Recovery: g.between(0, 3*time.Second)}
	},
	func(g *generator) Action {
		return Stop{Timeout: g.between(time.Second, 30*time.Second), Down: g.between(0, 5*time.Second)}
	},
	func(g *generator) Action {
		return Blackout{Relay: g.IntN(2), Down: g.between(0, 5*time.Second), Recovery: g.between(0, 3*time.Second)}
	},
}

var slotFaults = []fault{
	func(*generator) Action { return DropSlot{} },
	func(*generator) Action { return LoseSlot{} },
	func(*generator) Action { return ReplaceSlot{} },
	func(g *generator) Action { return Unpublish{For: g.between(100*time.Millisecond, 10*time.Second)} },
}
