package simulation

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/relay"
)

// ChangeAfter changes RELAY_AFTER_PUBLISH between keep and mark, and replaces the relays one after the other. It
// needs Setup.LeavesKeep.
type ChangeAfter struct {
	To    checkpoint.AfterPublish
	Pause time.Duration // between two relays
}

func (a ChangeAfter) String() string {
	return fmt.Sprintf("RELAY_AFTER_PUBLISH=%s is rolled out, with %v between two relays", a.To, a.Pause)
}

func (a ChangeAfter) do(w *world) {
	w.marking.Store(a.To == checkpoint.Mark)
	for i := range w.replicas {
		w.later(time.Duration(i)*a.Pause, func() { Term{Relay: i, Timeout: time.Minute}.do(w) })
	}
}

// currentSetup returns the setup for a new process.
func (w *world) currentSetup() Setup {
	s := w.plan.Setup
	if w.marking.Load() {
		s.After = checkpoint.Mark
		s.Mode = relay.Auto
	}
	return s
}

// refusedToLeaveKeep reports whether a relay with mark has asked the operator to return to keep.
func refusedToLeaveKeep(err error) bool {
	fatal, ok := errors.AsType[*postgres.FatalError](err)
	return ok && strings.HasPrefix(fatal.Remedy, "set RELAY_AFTER_PUBLISH=keep again")
}

// hadGap reports whether the slot has missed WAL at any time, other than before its creation. After a
// failover, a relay cannot tell that from a slot that is ahead of the stored progress.
func (w *world) hadGap() bool {
	gaps := w.actualGaps()
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.promoted || len(gaps) > 1 || len(gaps) == 1 && (w.plan.Setup.Slot || gaps[0].open)
}

// inHandover reports whether the table may have rows that polling has left, and that a relay with keep has yet to publish.
func (w *world) inHandover() bool {
	phase := w.storedPhase()
	return phase == "polling" || phase == "copying"
}

// sampleKeep records that keep is in force: in the settings of new or running relays, or in the stored ones.
func (w *world) sampleKeep() {
	if w.plan.Setup.LeavesKeep && (!w.allMark() || w.storesKeep()) {
		w.lastKept.Store(int64(time.Since(bubbleStart)))
	}
}

// keptSince reports whether keep has been in force at any time since then.
func (w *world) keptSince(since time.Time) bool {
	s := w.plan.Setup
	return s.After == checkpoint.Keep && (!s.LeavesKeep || since.Sub(bubbleStart) <= time.Duration(w.lastKept.Load())+sampleInterval)
}

// allMark reports whether every relay of a plan with Setup.LeavesKeep has been replaced by one with mark.
func (w *world) allMark() bool {
	return w.marking.Load() && !w.anyProcess(func(p *process) bool { return p.after != checkpoint.Mark })
}

// storesKeep reports whether the stored settings of any shard say keep.
func (w *world) storesKeep() bool {
	for _, id := range w.shards() {
		if w.pg.Settings(id)["after_publish"] == string(checkpoint.Keep) {
			return true
		}
	}
	return false
}
