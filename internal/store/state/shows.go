package state

import (
	"context"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/store/table"
)

// Shows is what the outbox table shows of the unpublished events. It decides whether the table can replace the slot.
type Shows uint8

const (
	// ShowsAll means that the pending rows are the unpublished events. After a gap, the relay polls.
	ShowsAll Shows = iota
	// ShowsSome means that the application deletes rows before they are published. After a gap, the relay polls
	// what is left, and reports the loss.
	ShowsSome
	// ShowsNothing means that published rows can look pending. After a gap, only walrelay slot recover helps.
	ShowsNothing
)

// TableShows derives the value for a relay with this setting. storedKeep is whether the stored setting is keep, which it
// remains until a change to mark is complete. deletes is whether a leader has seen the application delete a row.
func TableShows(after checkpoint.AfterPublish, storedKeep, deletes bool) Shows {
	switch {
	case after == checkpoint.Keep || storedKeep:
		return ShowsNothing
	case deletes:
		return ShowsSome
	}
	return ShowsAll
}

// ReadShows is TableShows for a caller that does not stream. If walrelay_state is unreadable, only the setting counts.
func (t Table) ReadShows(ctx context.Context, conn *pgx.Conn, v table.Info) Shows {
	stored, _ := t.ReadSettings(ctx, conn, v)
	record, _, _ := t.ReadSlot(ctx, conn)
	return TableShows(t.outbox.AfterPublish, stored.Keeps(), record.DeletedAt != 0)
}
