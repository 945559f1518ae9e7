package slotlifecycle

import (
	"sync/atomic"

	"github.com/jackc/pglogrepl"

	"walrelay/postgres/slot"
	"walrelay/postgres/state"
)

// LastKnown is what this process last knew about the slot.
type LastKnown struct {
	slots *slot.Manager

	status     atomic.Pointer[slot.Status]
	settledLSN atomic.Uint64 // the stream has settled all rows before it
	stream     lastStream    // needs no lock, because one session runs at a time
}

// lastStream is what the last session that streamed knew about the slot when it ended.
type lastStream struct {
	streamed bool             // the table has not been polled since, so a missing slot is an error
	settled  pglogrepl.LSN    // all rows before it are settled
	record   state.SlotRecord // used if walrelay_state is unavailable
}

// Status returns the slot status that a streaming session read last. over is why the slot retains
// too much WAL, or empty.
func (k *LastKnown) Status() (status slot.Status, over string) {
	if last := k.status.Load(); last != nil {
		status = *last
	}
	return status, k.slots.OverLimit(status)
}

// Streamed reports whether this process has streamed since the last call of ForgetStream.
func (k *LastKnown) Streamed() bool { return k.stream.streamed }

// ForgetStream makes the next session accept a missing slot, as that of a new process would.
func (k *LastKnown) ForgetStream() { k.stream.streamed = false }
