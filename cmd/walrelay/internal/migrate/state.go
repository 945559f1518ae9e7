package migrate

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/migrations"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/setup"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/relay"
)

// checkDroppedState refuses to recreate walrelay_state with RELAY_EXISTING_ROWS=skip. A relay would
// take the empty table for its first start, and skip the events that are pending by then. ORMs drop
// walrelay_migrations too, so only the publication and the published rows show that a relay has run.
func checkDroppedState(ctx context.Context, conn *pgx.Conn, cfg config.Config) error {
	if cfg.Relay.ExistingRows != relay.SkipRows || cfg.Relay.AfterPublish == checkpoint.Keep {
		return nil
	}

	outbox, err := setup.Outbox(cfg.Setup())
	if err != nil {
		return err
	}

	if err := outbox.Names.Resolve(ctx, conn, outbox.Table); err != nil {
		return err
	}

	found, err := state.For(outbox).ReadOwnTables(ctx, conn)
	if err != nil {
		return err
	}
	if found.State != 0 || !found.Publication {
		return nil
	}

	info, err := outbox.Describe(ctx, conn)
	if err != nil {
		return err
	}
	if info.TableOID == 0 {
		return nil
	}

	published, err := outbox.HasPublishedRows(ctx, conn, info)
	if postgres.IsPermissionDenied(err) { // migrating does not require SELECT
		return nil
	}
	if err != nil {
		return err
	}
	if !published {
		return nil
	}

	return fmt.Errorf("walrelay_state seems to have been dropped: it is missing, although table %s has a publication and published rows. "+
		"If it were recreated now, RELAY_EXISTING_ROWS=skip would apply again and discard the pending events.\n"+
		"Set RELAY_EXISTING_ROWS=publish for all relays and for this command. If no relay has ever run on the table, set it only for this command", outbox.Table)
}

// warnOfOtherTables follows the creation of an outbox. If that has the default name, a deployment may have lost OUTBOX_TABLE.
func warnOfOtherTables(ctx context.Context, w io.Writer, conn *pgx.Conn, o migrations.Options) {
	if o.Chosen {
		return
	}

	tables, _ := state.PublishedTables(ctx, conn) // a failure only omits the warning
	tables = slices.DeleteFunc(tables, func(t outbox.Table) bool { return t == o.Table })
	if len(tables) > 0 {
		fmt.Fprintf(w, "\nwarning: OUTBOX_TABLE is unset, so table %s was created, but relays have published %s. If the variable was lost, "+
			"set it again, or nobody publishes the earlier table, and its slot retains WAL.\n",
			o.Table, printer.Escape(table.FormatNames(tables)))
	}
}
