package state

import (
	"context"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/table"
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
	// ShowsUnknown means that walrelay_state could not be read. Advice must assume that the slot has the only copy.
	ShowsUnknown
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

// ReadShows is TableShows for a caller that does not stream. If walrelay_state does not exist, only the setting
// counts. With an error, it returns ShowsUnknown.
func ReadShows(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (Shows, error) {
	if o.AfterPublish == checkpoint.Keep {
		return ShowsNothing, nil
	}

	stored, err := SettingsOf(o).Read(ctx, conn, info)
	var record SlotRecord
	if err == nil {
		record, _, err = SlotOf(o).Read(ctx, conn)
	}
	if err != nil && !postgres.HasCode(err, pgerrcode.UndefinedTable) {
		return ShowsUnknown, err
	}

	return TableShows(o.AfterPublish, stored.Keeps(), record.DeletedAt != 0), nil
}
