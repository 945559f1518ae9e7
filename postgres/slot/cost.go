package slot

import (
	"context"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// SkipCost describes what dropping or advancing the slot does to the unpublished events of this outbox.
// Every advice to skip WAL includes it.
func (m *Manager) SkipCost() string {
	switch {
	case m.Outbox.MessagePrefix != "":
		return "that loses the unpublished logical messages permanently"
	case m.shows() == state.ShowsNothing:
		return "with RELAY_AFTER_PUBLISH=keep, and until a change from it is complete, that loses the unpublished events, " +
			"unless you recover them as in docs/advanced/without-marks.md#recovery-with-keep"
	case m.shows() == state.ShowsSome:
		return "that permanently loses the unpublished events whose rows the application has deleted"
	case m.shows() == state.ShowsUnknown:
		return "that may lose the unpublished events, because walrelay_state cannot be read to check that the table has them"
	}
	return "pending rows remain in the table, so that loses events only if the application deletes its rows"
}

func (m *Manager) shows() state.Shows {
	if m.Shows == nil {
		return state.TableShows(m.Outbox.AfterPublish, false, false)
	}
	return m.Shows()
}

// WithStoredState returns a copy of m that takes Shows from walrelay_state. It is for a caller that does not stream.
// With an error, the copy gives the advice for state.ShowsUnknown.
func (m *Manager) WithStoredState(ctx context.Context, conn *pgx.Conn, info table.Info) (*Manager, error) {
	shows, err := state.ReadShows(ctx, conn, m.Outbox, info)
	informed := *m
	informed.Shows = func() state.Shows { return shows }
	return &informed, err
}

// UnreadAdvice applies to a slot that retains WAL because the relay polls, if the application deletes its rows.
const UnreadAdvice = "set RELAY_MODE=wal: the application deletes rows before they are published, so the slot has the only copy of those events"

// UnknownAdvice applies to such a slot if state.ReadShows has failed with err.
func UnknownAdvice(err error) string {
	return "do not drop the slot until walrelay_state is readable: it may have the only copy of unpublished events (" + err.Error() + ")"
}
