package pgfake

import "maps"

// Allowance names a condition under which the Checker accepts what would otherwise be a violation. It is decided
// on the wire, at once. Package simulation holds those that are decided later.
type Allowance string

const (
	// Delivery: no relay resumes from a temporary slot, so its stream needs no lock and may confirm any event.
	TemporarySlot Allowance = "temporary slot"
	// Delivery, exception missed: polling has replaced the stream up to the handover, and cannot see a deleted row.
	DeletedBeforeHandover Allowance = "deleted before the handover"
	// Delivery: after a crash has rewound the slot, a process may confirm less than it has confirmed before.
	RewoundSlot Allowance = "rewound slot"
	// Progress: a stalled or suspended process cannot send status updates.
	StalledProcess Allowance = "stalled process"
)

// Allowances lists them all.
var Allowances = []Allowance{TemporarySlot, DeletedBeforeHandover, RewoundSlot, StalledProcess}

// allowLocked counts the allowance if it applies, and reports whether it does.
func (ch *Checker) allowLocked(a Allowance, applies bool) bool {
	if applies {
		ch.allowed[a]++
	}
	return applies
}

// Allowed returns how often each allowance was needed.
func (ch *Checker) Allowed() map[Allowance]int {
	ch.s.mu.Lock()
	defer ch.s.mu.Unlock()
	return maps.Clone(ch.allowed)
}
