package simulation

import (
	"errors"
	"time"

	"walrelay/checkpoint"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/engine/delivery"
	"walrelay/internal/store/slot"
	"walrelay/relay"
	"walrelay/sink"
)

// expectsExit reports whether the scenario gives a relay a reason to exit with err, other than a planned poison row:
// the error needs an operator, or the shutdown was interrupted.
func (w *world) expectsExit(p *process, err error) bool {
	poison, halted := errors.AsType[*delivery.PoisonError](err)
	mode, unusable := errors.AsType[*postgres.ModeError](err)
	_, fatal := errors.AsType[*postgres.FatalError](err)
	cannotPoll := p.mode == relay.WAL || w.storesKeep()
	switch {
	case halted:
		return !p.deadLetters() && (sink.Classify(err) == sink.Topic || w.ledger.rejected(eventOfRow(poison.Row), p))
	case unusable && cannotPoll && mode.Cause == postgres.CauseNoProgress:
		return w.excused(exitMode, time.Now())
	case unusable && cannotPoll:
		return w.inGap()
	case sink.Classify(err) == sink.Fatal: // the relay first waits for its other records, which an outage can prolong
		return w.excused(exitFatal, w.ledger.firstFatal(p))
	case errors.As(err, new(*slot.ChangedSlotError)): // a relay has recreated the old slot during its replacement
		return w.inGap()
	case fatal:
		return w.plan.Setup.After == checkpoint.Keep && w.inGap() || w.refusedFirstBacklog(err)
	case delivery.RoutineRestart(err) != nil:
		return false
	}
	return p.stopped.Load() && (p.aborted.Load() || p.stopTime() >= p.settings.shutdownTimeout() || w.faulted.Load())
}
