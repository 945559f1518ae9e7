package replication

import (
	"errors"
	"fmt"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/replication/slotlifecycle"
)

// streamError classifies an error with which the server has ended the stream.
func (s *session) streamError(err error) error {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	recoverable := s.admission.HasState && !s.source.lifecycle.WALOnly()
	skip := func(cause string, to pglogrepl.LSN) error {
		return &slotlifecycle.Undecodable{Gap: state.Gap{Cause: cause, To: to}, ServerStarted: s.origin.serverStarted, Err: err}
	}
	switch {
	case !ok:
	case s.failedInBlock(pg):
		return s.fallBack(err)
	case pg.Code == pgerrcode.CharacterNotInRepertoire || pg.Code == pgerrcode.UntranslatableCharacter:
		to := s.origin.walEnd
		if s.tracker.InTransaction() {
			to = s.txn.begin.FinalLSN + 1 // inside the commit record: skips this transaction only
		}
		if recoverable {
			return skip(state.CauseEncoding, to)
		}

		return &postgres.ModeError{
			Cause:  postgres.CauseEncoding,
			Reason: fmt.Sprintf("slot %q holds a row with text that cannot be converted to UTF-8", s.outbox.Names.Slot()),
			Remedy: s.encodingRemedy(to),
			Err:    err,
		}
	case pg.Code == pgerrcode.UndefinedObject && recoverable: // the publication did not exist at that LSN
		if to, maySkip := s.source.lifecycle.PublicationStart(); maySkip {
			return skip(state.CausePublication, to)
		}
	}
	return &delivery.StreamError{Err: err, Version: s.info.Version}
}

// encodingRemedy tells the operator how to get past text that cannot be converted, and how the rows
// before to are then published.
func (s *session) encodingRemedy(to pglogrepl.LSN) string {
	if !s.admission.HasState {
		return "the rows of a skipped transaction cannot be recovered without walrelay_state, so fix this and start the relay again: " + s.admission.WhyNoState
	}

	skip := fmt.Sprintf("stop the relays and run %s --to %v to skip its transaction and all other unpublished events before that LSN (%s)",
		s.outbox.Command("slot advance"), to, s.source.lifecycle.SkipCost())
	if s.source.settles() && !s.admission.LeavingKeep {
		return skip + "; the next relay publishes the pending rows from the table"
	}

	// The command reads the rows, and would fail at the same text.
	return skip + "; then correct or delete the row in the table, and run " + s.outbox.Command("slot recover") +
		" (docs/advanced/without-marks.md#a-row-that-cannot-be-decoded)"
}

// drainBefore publishes and settles the events before the undecodable WAL. Only if that succeeds
// may the next session advance the slot past it.
func (s *session) drainBefore(u *slotlifecycle.Undecodable) error {
	err := s.drain(drainTimeout)
	u.Gap.From = s.tracker.Confirmable()
	if s.tracker.InFlight() == 0 && s.tracker.Unsettled() == 0 && u.Gap.From < u.Gap.To {
		s.source.lifecycle.Skip(u)
	}
	return errors.Join(u, err)
}
