package admission

import (
	"context"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// CheckFirstStart reports whether RELAY_EXISTING_ROWS has yet to be applied, and returns the error with
// which that would fail now. It changes no row of the outbox.
func CheckFirstStart(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, existing ExistingRows) (firstStart bool, err error) {
	stored, why, err := state.For(o).ReadState(ctx, conn, info)
	if err != nil {
		return false, err
	}
	if why != "" || stored.Phase != state.Unknown || o.AfterPublish == checkpoint.Keep {
		return false, nil
	}

	switch existing {
	case AutoRows:
		err = CheckExisting(ctx, conn, *o, info)
	case SkipRows:
		err = o.CheckSkippable(info)
	}
	return true, err
}
