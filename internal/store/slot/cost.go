package slot

import (
	"context"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/store/state"
)

// SkipCost describes what dropping or advancing the slot does to the unpublished events of this outbox.
// Every advice to skip WAL includes it.
func (m *Manager) SkipCost() string {
	switch {
	case m.Outbox.MessagePrefix != "":
		return "that loses the unpublished logical messages permanently"
	case m.Outbox.AfterPublish == checkpoint.Keep:
		return "with RELAY_AFTER_PUBLISH=keep, that loses the unpublished events, " +
			"unless you recover them as in docs/advanced/without-marks.md#recovery-with-keep"
	case m.DeletesRows != nil && m.DeletesRows():
		return "that permanently loses the unpublished events whose rows the application has deleted"
	}
	return "pending rows remain in the table, so that loses events only if the application deletes its rows"
}

// WithStoredDeletes returns a copy of m that takes DeletesRows from walrelay_state, if that is readable.
// It is for a caller that does not stream.
func (m *Manager) WithStoredDeletes(ctx context.Context, conn *pgx.Conn) *Manager {
	record, _, _ := state.For(m.Outbox).ReadSlot(ctx, conn)
	informed := *m
	informed.DeletesRows = func() bool { return record.DeletedAt != 0 }
	return &informed
}

// UnreadAdvice applies to a slot that retains WAL because the relay polls, if the application deletes its rows.
const UnreadAdvice = "set RELAY_MODE=wal: the application deletes rows before they are published, so the slot has the only copy of those events"
