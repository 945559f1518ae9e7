// Package migrate implements walrelay migrate, which creates and upgrades the database objects.
package migrate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/spf13/cobra"

	"walrelay/checkpoint"
	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/migrations"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/relay"
	"walrelay/runner/schema"
)

func Command() *cobra.Command {
	return cli.CommandGroup(&cobra.Command{
		Use:         "migrate",
		Short:       "Create the outbox table and its publication: up, status, print, role, mark, inbox",
		Annotations: cli.ActsOn(cli.EachTable),
		Long: `Creates the outbox table, its publication, and the relay's state and dead-letter tables.

Names follow OUTBOX_TABLE, OUTBOX_COLUMN_* and REPLICATION_PUBLICATION. Only "migrate mark" adds columns to
an existing outbox. "migrate up" replaces the check constraint on the headers that an earlier release has
created.

Run it as a role with CREATE on the schema and the database. The relay needs fewer privileges: see
"walrelay migrate role".`,
		Example: `  walrelay migrate up
  walrelay migrate up --payload bytea
  walrelay migrate up --notify               # for RELAY_MODE=polling: commits wake the relay
  walrelay migrate up --partitioned          # daily partitions, for OUTBOX_RETENTION to drop
  walrelay migrate up --functions            # outbox_append, inbox_claim: for services in any language
  walrelay migrate print > outbox.sql        # for your own migration tool
  walrelay migrate role | psql "$ADMIN"`,
	}, newUpCommand(), newStatusCommand(), newPrintCommand(), newRoleCommand(), newMarkCommand(), newInboxCommand())
}

func newUpCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "up",
		Short: "Apply pending migrations",
		Long: `Applies each pending migration in its own transaction. It is safe to run repeatedly or concurrently.

Objects that you created yourself are reported and left unchanged. The state and dead-letter tables are
repaired if an ORM has rebuilt them without their identity column, keys, defaults or time zones.

--payload: jsonb normalises key order, whitespace and duplicate keys. Choose json, text or bytea if
consumers need the writer's exact bytes.

--notify creates a trigger that wakes a polling relay on commit. Transactions that notify are briefly
serialized when they commit.

--partitioned creates a new table with daily partitions (UTC) from yesterday to 14 days ahead, and a
default partition. With OUTBOX_RETENTION the relay creates and drops partitions; otherwise you must.
Event ids are unique only within a partition.

--hot creates a new table with half-empty pages and no index on pending rows, so that marking a row as
published is a heap-only tuple (HOT) update. Use it with OUTBOX_RETENTION.

--functions installs outbox_append for producers and inbox_claim for consumers. Run it with the relay's
OUTBOX_* settings, and again after an upgrade or a change to the table. For a consumer's own database,
use "walrelay migrate inbox". Functions of an earlier release that let a caller act as their owner are
replaced even without --functions.

With REPLICATION_MESSAGE_PREFIX, it also installs outbox_emit: see docs/advanced/logical-messages.md.`,
		Example: `  DATABASE_URL=$ADMIN walrelay migrate up
  DATABASE_URL=$ADMIN walrelay migrate up --functions`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return withDatabase(cmd, func(ctx context.Context, conn *pgx.Conn, cfg config.Config, o migrations.Options) error {
				steps, err := schema.Up(ctx, conn, cfg, o, cli.NewLogger(config.Log{}, cmd.ErrOrStderr()))
				printSteps(cmd.OutOrStdout(), steps, o.Table)
				if len(steps) > 0 && steps[0].Changed && !o.OneOfMany {
					adviseOnNewOutbox(cmd, conn, cfg, o)
				}
				if err == nil {
					err = adviseUniqueIDs(ctx, cmd.OutOrStdout(), conn, cfg)
				}
				return errors.Join(err, printServerNotes(ctx, cmd.OutOrStdout(), conn, o))
			})
		},
	}

	addFlags(cmd)
	cmd.Flags().Bool("allow-partial", false, "with OUTBOX_TABLES, exit with code 0 if only some tables fail")
	return cmd
}

func newStatusCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "status",
		Short:   "List applied and pending migrations",
		Long:    `Lists the migrations, and shows which of them the database has.`,
		Example: `  walrelay migrate status`,
		Args:    cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return withDatabase(cmd, func(ctx context.Context, conn *pgx.Conn, _ config.Config, o migrations.Options) error {
				steps, err := migrations.Status(ctx, conn, o)
				printSteps(cmd.OutOrStdout(), steps, o.Table)
				return errors.Join(err, printServerNotes(ctx, cmd.OutOrStdout(), conn, o))
			})
		},
	}
}

func newPrintCommand() *cobra.Command {
	var all bool
	cmd := &cobra.Command{
		Use:   "print",
		Short: "Print the SQL of pending migrations",
		Long: `Prints the changes that the database needs, as one statement for your own migration tool. With --all,
or if DATABASE_URL is not set, it prints all migrations without connecting.`,
		Example: `  walrelay migrate print > outbox.sql
  walrelay migrate print | psql "$DATABASE_URL" -1 -v ON_ERROR_STOP=1`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			sql, err := missingSQL(cmd, all)
			if err != nil {
				return err
			}
			_, err = io.WriteString(cmd.OutOrStdout(), sql)
			return err
		},
	}

	addFlags(cmd)
	cmd.Flags().BoolVar(&all, "all", false, "print all migrations without connecting to the database")
	return cmd
}

func missingSQL(cmd *cobra.Command, all bool) (sql string, err error) {
	ctx := cmd.Context()
	cfg, o, err := loadOptions(cmd, os.Environ())
	if err != nil || all {
		// Print all migrations without connecting. If err is anything but a missing DATABASE_URL, the
		// second call returns it again.
		_, o, err = loadOptions(cmd, os.Environ(), "DATABASE_URL")
		if err != nil {
			return "", err
		}
		return migrations.Print(o)
	}

	conn, err := postgres.ConnectAdmin(ctx, cfg.Database.URL)
	if err != nil {
		fmt.Fprintf(cmd.ErrOrStderr(), "walrelay: printing all migrations because the database is unavailable: %v\n", err)
		return migrations.Print(o)
	}
	defer func() { err = errors.Join(err, conn.Close(context.WithoutCancel(ctx))) }()

	if err := limitLockWaits(ctx, conn); err != nil {
		return "", err
	}
	if err := schema.CheckDroppedState(ctx, conn, cfg); err != nil {
		return "", err
	}

	return migrations.PrintMissing(ctx, conn, o)
}

const markExistingSQL = `
-- RELAY_EXISTING_ROWS=publish marks the rows that are older than the slot, if the table has the column.
do $walrelay$
begin
  grant update (%s) on %s to %s;
exception when undefined_column then
  null;
end
$walrelay$;
`

func newRoleCommand() *cobra.Command {
	var name string
	cmd := &cobra.Command{
		Use:   "role",
		Short: "Print the SQL for a least-privilege role; needs no database",
		Long: `Prints the SQL that creates a role for the relay, with only the privileges that its settings need.

The privileges depend on RELAY_AFTER_PUBLISH:

  mark     LOGIN REPLICATION, CONNECT, USAGE, SELECT, UPDATE of published_at and the OUTBOX_PUBLISHED columns
  delete   the same, and DELETE
  keep     LOGIN REPLICATION, CONNECT, USAGE, SELECT; with RELAY_EXISTING_ROWS=publish, UPDATE of published_at

RELAY_MODE=polling does not need REPLICATION. OUTBOX_RETENTION needs DELETE and, with daily partitions,
membership in the table's owner, which you must grant yourself: GRANT <owner> TO walrelay.

The script never revokes a privilege. It prints a notice for write privileges that these settings do not
need. If the role already exists with its attributes, the table's owner can apply the script.

Run "walrelay migrate up" first: only the table's owner can create the publication.`,
		Example: `  walrelay migrate role | psql "$ADMIN"
  RELAY_AFTER_PUBLISH=delete walrelay migrate role --name outbox_relay`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg, o, err := loadOptions(cmd, os.Environ(), "DATABASE_URL")
			if err != nil {
				return err
			}

			sql, err := migrations.Role(o, name, string(cfg.Relay.AfterPublish))
			if err != nil {
				return &cli.UsageError{Err: err}
			}
			if cfg.Relay.AfterPublish == checkpoint.Keep && cfg.Relay.ExistingRows == relay.PublishRows {
				sql += fmt.Sprintf(markExistingSQL, postgres.Ident(o.Columns.PublishedAt), o.Table.SQL(), postgres.Ident(name))
			}
			if cli.ActsOnFleet(cmd.Context()) {
				sql = isolateGrants(sql, cli.SelectedPipeline(cmd.Context()))
			}

			_, err = io.WriteString(cmd.OutOrStdout(), sql)
			return err
		},
	}

	cmd.Flags().StringVar(&name, "name", "walrelay", "name of the role")
	return cmd
}

// addFlags defines the flags that up and print share.
func addFlags(cmd *cobra.Command) {
	cmd.Flags().String("payload", "", "type of the payload column: jsonb, json, text or bytea (default jsonb)")
	cmd.Flags().Bool("notify", false, "create the NOTIFY trigger that wakes a polling relay")
	cmd.Flags().Bool("functions", false, "install or upgrade the SQL functions for producers and consumers")
	cmd.Flags().Bool("partitioned", false, "create the table with daily partitions")
	cmd.Flags().Bool("hot", false, "create the table for HOT updates: faster marking, twice the size")
}

// loadOptions loads the settings, of which KAFKA_BROKERS is always optional, and the flags of addFlags if cmd has them.
func loadOptions(cmd *cobra.Command, environ []string, optional ...string) (config.Config, migrations.Options, error) {
	cfg, _, err := config.Load(environ, append(optional, "KAFKA_BROKERS")...)
	if err != nil {
		return cfg, migrations.Options{}, err
	}

	o, err := schema.Options(cfg, environ)
	if err != nil {
		return cfg, o, err
	}

	o.Payload, _ = cmd.Flags().GetString("payload")
	o.Notify, _ = cmd.Flags().GetBool("notify")
	o.Partitioned, _ = cmd.Flags().GetBool("partitioned")
	o.HOT, _ = cmd.Flags().GetBool("hot")
	o.Functions, _ = cmd.Flags().GetBool("functions")
	if _, err := migrations.All(o); err != nil {
		return cfg, o, &cli.UsageError{Err: err}
	}

	return cfg, o, nil
}

func withDatabase(cmd *cobra.Command, do func(context.Context, *pgx.Conn, config.Config, migrations.Options) error) (err error) {
	ctx := cmd.Context()
	cfg, o, err := loadOptions(cmd, os.Environ())
	if err != nil {
		return err
	}

	conn, err := postgres.ConnectAdmin(ctx, cfg.Database.URL)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, conn.Close(context.WithoutCancel(ctx))) }()

	if err := limitLockWaits(ctx, conn); err != nil {
		return err
	}

	o.OneOfMany = cli.ActsOnFleet(ctx)
	return do(ctx, conn, cfg, o)
}

func printSteps(w io.Writer, steps []migrations.Step, of outbox.Table) {
	const row = "%-24s %-24s %s\n"
	for i, s := range steps {
		if s.Name == "0004_state" && i > 0 && steps[i-1].Name == "0002_publication" {
			fmt.Fprintf(w, row, "0003_notify", "not selected", "optional trigger for polling: see --notify")
		}
		if s.Name == "0006_dead_letter_any_row" { // the file's own description is unclear, but is a key in walrelay_migrations
			s.Makes = "changes to table " + of.DeadLetters().String()
		}

		state := string(s.State)
		switch {
		case s.Changed:
			state = "applied now"
		case s.State == migrations.Applied:
			state = "applied " + s.At.UTC().Format("2006-01-02 15:04")
		}

		fmt.Fprintf(w, row, s.Name, state, s.Makes)
		for _, note := range s.Notes {
			fmt.Fprintf(w, "%-24s   note: %s\n", "", printer.Fold(w, note, 33, 33))
		}
	}
}

func adviseOnNewOutbox(cmd *cobra.Command, conn *pgx.Conn, cfg config.Config, o migrations.Options) {
	if advice := schema.ServiceAdvice(conn, cfg); advice != "" {
		fmt.Fprintf(cmd.OutOrStdout(), "\n%s\n", advice)
	}
	if warning := schema.OtherTablesWarning(cmd.Context(), conn, o); warning != "" {
		fmt.Fprintf(cmd.ErrOrStderr(), "\nwarning: %s\n", printer.Escape(warning))
	}
}

func printServerNotes(ctx context.Context, w io.Writer, conn *pgx.Conn, o migrations.Options) error {
	if conn.IsClosed() {
		return nil
	}

	notes, err := migrations.ServerNotes(ctx, conn, o)
	listServerNotes(w, notes)
	return err
}

func listServerNotes(w io.Writer, notes []string) {
	if len(notes) > 0 {
		fmt.Fprintln(w, printer.FoldList(w, "\nthe server needs attention:\n  "+strings.Join(notes, "\n  ")))
	}
}
