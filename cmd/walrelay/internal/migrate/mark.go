package migrate

import (
	"context"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"walrelay/checkpoint"
	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/migrate/marking"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/internal/plain"
	"walrelay/outbox/identity"
	"walrelay/postgres"
	"walrelay/postgres/setup"
	"walrelay/postgres/table"
	"walrelay/relay"
)

func newMarkCommand() *cobra.Command {
	var printOnly bool
	var retention time.Duration
	cmd := &cobra.Command{
		Use:   "mark",
		Short: "Prepare an existing outbox for RELAY_AFTER_PUBLISH=mark while writers continue",
		Long: `Adds what the table lacks for RELAY_AFTER_PUBLISH=mark: published_at, an order column if the row ids do
not follow the inserts, created_at if that changes no record, the index on pending rows, and the privileges
of the relay's role. It changes no row and no publication.

Run it as the table's owner, with the relay's present settings. It does not rewrite the table, and holds
each lock that blocks writers only to change the catalog. If it is interrupted, run it again.

It reports its steps on standard error, and prints the settings to change on standard output. The relay
continues as before until you roll those out, and then marks the rows that it has already published.

A status column can replace published_at, unless you use retention. If the settings hide a column named
published_at, the new one is walrelay_published_at. The privileges go to each role that has UPDATE on
walrelay_state and SELECT on the outbox. If the publication sends more than the outbox's inserts, the
command prints a transaction that restricts it. Run that only if the relay is its only reader, also on
standbys.

Writers wait during one short transaction, and on a partitioned table during one more per index. Each
waits at most 400 ms for its lock, and is tried up to 30 times. Indexes are built concurrently. If many
old rows have neither integer ids nor distinct times, the relay later sorts their ids in temporary
files on the server, and the other tables of a pool's connection wait for that.

The SQL of --print also runs on databases without a relay, but names each partition. Run it outside a
transaction, and stop at the first error; print it again for the remaining steps. For Flyway, put
executeInTransaction=false in the script's .conf file, and set
flyway.postgresql.transactional.lock=false, or the index build waits forever. For Liquibase, begin the
file with these lines:

  --liquibase formatted sql
  --changeset team:mark runInTransaction:false`,
		Example: `  walrelay migrate mark --retention 168h >> relay.env
  walrelay migrate mark --print > mark.sql   # for your own migration tool`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if retention != 0 && retention < time.Hour {
				return cli.Usagef("--retention must be at least 1h, such as 168h")
			}

			cfg, _, err := config.Load(os.Environ(), "KAFKA_BROKERS")
			if err != nil {
				return err
			}

			// Comments keep the environment file valid if 2>&1 adds them to it.
			report := func(text string) {
				for part := range postgres.SplitSQL(cli.WithHints(cmd, text)) {
					fmt.Fprintln(cmd.ErrOrStderr(), "# "+printer.Escape(part))
				}
			}
			plan, err := prepareForMark(cmd.Context(), cfg, retention, printOnly, report)
			if err != nil {
				return err
			}

			if printOnly {
				if plan.Warning != "" {
					report(plan.Warning)
				}
				if _, err := io.WriteString(cmd.OutOrStdout(), plan.Script()); err != nil {
					return err
				}
			}

			for _, note := range plan.Notes {
				report("Note: " + note)
			}
			return printMarkSettings(cmd, markSettings(cfg, plan, retention), printOnly, report)
		},
	}

	cmd.Flags().BoolVar(&printOnly, "print", false, "print the SQL instead of executing it")
	cmd.Flags().DurationVar(&retention, "retention", 0, "also prepare OUTBOX_RETENTION with this value")
	return cmd
}

func prepareForMark(ctx context.Context, cfg config.Config, retention time.Duration, printOnly bool, report func(string)) (marking.Plan, error) {
	settings := cfg.Setup()
	settings.Program = table.Program(cli.Program(ctx))

	outbox, err := setup.Outbox(settings)
	if err != nil {
		return marking.Plan{}, err
	}

	o := marking.Options{
		Slots: setup.Slots(outbox), Polling: cfg.Relay.Mode == relay.Polling,
		Timeless: cfg.Router.Format == string(identity.Debezium), Retention: retention+cfg.Relay.Retention > 0,
	}

	catalog, err := postgres.Connect(ctx, outbox.Database, 0)
	if err != nil {
		return marking.Plan{}, err
	}
	defer postgres.Close(catalog.PgConn())

	if printOnly {
		return marking.NewPlan(ctx, catalog, o)
	}

	ddl, err := postgres.ConnectAdmin(ctx, cfg.Database.URL)
	if err != nil {
		return marking.Plan{}, err
	}
	defer postgres.Close(ddl.PgConn())

	return marking.Apply(ctx, catalog, ddl, o, report)
}

// markSettings returns the settings that must change, as NAME=value.
func markSettings(cfg config.Config, plan marking.Plan, retention time.Duration) (all []string) {
	if cfg.Relay.AfterPublish != checkpoint.Mark {
		all = append(all, "RELAY_AFTER_PUBLISH=mark")
	}

	if cfg.Relay.AfterPublish == checkpoint.Keep { // keep required RELAY_MODE=wal, so that was no choice
		mode := relay.Auto
		if plan.DeletesRows {
			mode = relay.WAL
		}
		all = append(all, "RELAY_MODE="+string(mode))
	}

	if plan.PublishedAt != cfg.Outbox.Columns.PublishedAt {
		all = append(all, "OUTBOX_COLUMN_PUBLISHED_AT="+plain.Quote(plan.PublishedAt))
	}
	if retention != 0 && retention != cfg.Relay.Retention {
		all = append(all, "OUTBOX_RETENTION="+retention.String())
	}

	return all
}

// printMarkSettings writes the settings to standard output only if they can be applied at once.
func printMarkSettings(cmd *cobra.Command, settings []string, printOnly bool, report func(string)) error {
	pipeline := cli.SelectedPipeline(cmd.Context())
	prefix := ""
	if name, _ := cli.SplitSelection(pipeline); name != "" {
		prefix = config.Prefix(name)
	}

	deferred := printOnly || cli.IsTable(pipeline)
	switch {
	case len(settings) == 0:
		report("No setting has to change.")
	case cli.IsTable(pipeline):
		report("Once all tables of OUTBOX_TABLES are prepared, roll out these settings:")
	case printOnly:
		report("Once the SQL is applied, roll out these settings:")
	default:
		report("The table is prepared. Roll out the new settings; the relay then completes the change by itself.")
	}

	for _, setting := range settings {
		if deferred {
			report("  " + prefix + setting)
		} else if _, err := fmt.Fprintln(cmd.OutOrStdout(), prefix+setting); err != nil {
			return err
		}
	}

	return nil
}
