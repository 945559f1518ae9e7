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

// classifyStreamError tells whether the next session can skip what the server has failed to decode. An invalid text is before to.
func classifyStreamError(e *env, lifecycle *slotlifecycle.Controller, err error, to pglogrepl.LSN) error {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	recoverable := e.admission.HasState && !lifecycle.Deletes.WALOnly()
	skip := func(cause string, to pglogrepl.LSN) error {
		return &slotlifecycle.Undecodable{Gap: state.Gap{Cause: cause, To: to}, ServerStarted: e.origin.serverStarted, Err: err}
	}
	switch {
	case !ok:
	case pg.Code == pgerrcode.CharacterNotInRepertoire || pg.Code == pgerrcode.UntranslatableCharacter:
		if recoverable {
			return skip(state.CauseEncoding, to)
		}

		return &postgres.ModeError{
			Cause:  postgres.CauseEncoding,
			Reason: fmt.Sprintf("slot %q holds a row with text that cannot be converted to UTF-8", e.outbox.Names.Slot()),
			Remedy: encodingRemedy(e, lifecycle, to),
			Err:    err,
		}
	case pg.Code == pgerrcode.UndefinedObject && recoverable: // the publication did not exist at that LSN
		if to, maySkip := lifecycle.Skipper.PublicationStart(); maySkip {
			return skip(state.CausePublication, to)
		}
	}
	return &delivery.StreamError{Err: err, Version: e.info.Version}
}

// encodingRemedy tells the operator how to get past text that cannot be converted, and how the rows
// before to are then published.
func encodingRemedy(e *env, lifecycle *slotlifecycle.Controller, to pglogrepl.LSN) string {
	if !e.admission.HasState {
		return "the rows of a skipped transaction cannot be recovered without walrelay_state, so fix this and start the relay again: " + e.admission.WhyNoState
	}

	skip := fmt.Sprintf("stop the relays and run %s --to %v to skip its transaction and all other unpublished events before that LSN (%s)",
		e.outbox.Command("slot advance"), to, lifecycle.SkipCost())
	if e.settles() && !e.admission.LeavingKeep {
		return skip + "; the next relay publishes the pending rows from the table"
	}

	// The command reads the rows, and would fail at the same text.
	return skip + "; then correct or delete the row in the table, and run " + e.outbox.Command("slot recover") +
		" (docs/advanced/without-marks.md#a-row-that-cannot-be-decoded)"
}
