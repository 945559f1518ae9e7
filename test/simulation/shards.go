package simulation

import (
	"walrelay/postgres/shard"
	"walrelay/test/pgfake"
)

func (w *world) shards() []shard.ID { return shard.All(w.plan.Setup.Shards) }

// firstSlot returns the slot of the table or its first shard. Faults of a single slot affect it.
func (w *world) firstSlot() string { return w.shards()[0].Name(w.slot()) }

// slotOf returns the slot that streams a row.
func (w *world) slotOf(r pgfake.Row) string { return w.shardOf(r).Name(w.slot()) }

func (w *world) shardOf(r pgfake.Row) shard.ID {
	return pgfake.ShardOf(w.shardKey.Of(&r), w.plan.Setup.Shards)
}

// validSlots returns which shards have a slot that retains WAL.
func (w *world) validSlots() map[shard.ID]bool {
	valid := make(map[shard.ID]bool)
	for _, id := range w.shards() {
		s, exists := w.pg.Slot(id.Name(w.slot()))
		valid[id] = exists && s.InvalidationReason == ""
	}
	return valid
}

// held reports whether the event's own shard had a valid slot at its commit.
func (w *world) held(e *expected) bool { return e.commit.held[e.shard] }

// slotState combines the slots of all shards into their worst case, and reports whether all exist.
// ActivePID is 0 unless all are active, and changes with any walsender.
func (w *world) slotState() (worst pgfake.SlotState, exist bool) {
	worst, exist = w.pg.Slot(w.firstSlot())
	for _, id := range w.shards()[1:] {
		s, ok := w.pg.Slot(id.Name(w.slot()))
		exist = exist && ok
		worst.Streaming = worst.Streaming && s.Streaming
		worst.ConfirmedFlushLSN = min(worst.ConfirmedFlushLSN, s.ConfirmedFlushLSN)
		worst.RetainedWAL = max(worst.RetainedWAL, s.RetainedWAL)
		worst.InvalidationReason += s.InvalidationReason
		if min(worst.ActivePID, s.ActivePID) == 0 {
			worst.ActivePID = 0
		} else {
			worst.ActivePID = max(worst.ActivePID, s.ActivePID)
		}
	}
	return worst, exist
}

// storedPhase returns the phase in walrelay_state. It is "streaming" only if all shards stream.
func (w *world) storedPhase() (phase string) {
	for _, id := range w.shards() {
		phase = w.pg.State(id).Phase
		if phase != "streaming" {
			break
		}
	}
	return phase
}

func (w *world) createSlots(name string) {
	for _, id := range w.shards() {
		w.pg.CreateSlot(id.Name(name))
	}
}

// dropSlots drops the slots of all shards. It stops at the first that is missing or active.
func (w *world) dropSlots() (all bool) {
	for _, id := range w.shards() {
		if !w.pg.DropSlot(id.Name(w.slot())) {
			return false
		}
	}
	return true
}
