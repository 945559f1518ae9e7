// Package ignored implements walrelay release-ignored.
package ignored

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/postgres"
	"walrelay/postgres/setup"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/relay/maintenance"
)

type flags struct{ always, yes bool }

// ReleaseCommand returns walrelay release-ignored.
func ReleaseCommand() *cobra.Command {
	var f flags
	cmd := &cobra.Command{
		Use:         "release-ignored",
		Short:       "Let retention delete the rows that were inserted as published",
		Annotations: cli.ActsOn(cli.OneTable),
		Long: `Counts the rows that were inserted with a published_at, and lets retention delete them once they expire.

Such a row is never sent, so OUTBOX_RETENTION otherwise keeps it. Later ones are kept again, unless the
last release had --always. The command writes to walrelay_state, so run it with the relay's environment.`,
		Example: `  walrelay release-ignored
  walrelay release-ignored --always --yes`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg, _, err := config.Load(os.Environ(), "KAFKA_BROKERS")
			if err != nil {
				return err
			}

			o, err := setup.Outbox(cfg.Setup())
			if err != nil {
				return err
			}

			return o.WithConn(cmd.Context(), func(conn *pgx.Conn, info table.Info) error { return f.release(cmd, conn, o, info) })
		},
	}

	cmd.Flags().BoolVar(&f.always, "always", false, "also release later rows, because the application inserts them on purpose")
	cmd.Flags().BoolVar(&f.yes, "yes", false, "do not ask for confirmation")
	return cmd
}

func (f flags) release(cmd *cobra.Command, conn *pgx.Conn, o *table.Outbox, info table.Info) error {
	ctx := cmd.Context()
	if !info.HasPublishedAt {
		return fmt.Errorf("table %s is missing or has no column %q, so retention deletes nothing", o.Table, o.Columns.PublishedAt)
	}

	_, why, err := state.For(o).CheckAccess(ctx, conn)
	if err != nil {
		return err
	}
	if why != "" {
		return &postgres.FatalError{Reason: "rows cannot be released without walrelay_state", Remedy: why}
	}

	record, err := state.IgnoredOf(o).Read(ctx, conn, info)
	if err != nil {
		return err
	}

	rows, now, err := countKept(ctx, conn, o, info, record)
	if err != nil {
		return err
	}

	fmt.Fprintf(cmd.OutOrStdout(), "Retention keeps up to %s of %s. Their events were never sent, and are lost once they are deleted.\n",
		printer.Count(rows, "row"), o.Table)
	if !f.yes {
		if err := cli.Confirm(cmd); err != nil {
			return err
		}
	}

	if err := state.IgnoredOf(o).Release(ctx, conn, info, state.Ignored{Unsent: record.Unsent, Released: now, Intended: f.always}); err != nil {
		return err
	}

	_, err = fmt.Fprintln(cmd.OutOrStdout(), "Released. The next round of retention deletes those that have expired.")
	return err
}

// countKept reads the whole table, without a time limit. It also returns the server's time.
func countKept(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, record state.Ignored) (rows int, now time.Time, err error) {
	kept, err := maintenance.UnsentSQL(ctx, conn, o, info, record, false)
	if err != nil {
		return 0, now, err
	}

	err = pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "SET LOCAL statement_timeout = 0"); err != nil {
			return err
		}
		return tx.QueryRow(ctx, fmt.Sprintf("SELECT count(*), now() FROM %s WHERE %s", o.Table.SQL(), kept)).Scan(&rows, &now)
	})
	if err != nil {
		return 0, now, fmt.Errorf("count the ignored rows: %w", err)
	}
	return rows, now, nil
}
