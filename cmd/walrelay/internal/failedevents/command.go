// Package failedevents implements walrelay inbox, which lists, shows and discards a consumer's failed events.
package failedevents

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/deadletters/display"
	"walrelay/outbox"
	"walrelay/postgres"
)

const defaultInbox = "public.inbox"

func Command() *cobra.Command {
	return cli.CommandGroup(&cobra.Command{
		Use:         "inbox",
		Short:       "List, show or discard events that a consumer could not handle",
		Annotations: cli.ActsOn(cli.NoPipeline),
		Long: `Lists, shows or discards a consumer's failed events, which are those that it could not handle.

A failed event is stored in the consumer's database (<inbox>_dead_letter) with the error.
Later events with the same key and topic are blocked and stored there too, to keep their order.

  1. Run "walrelay inbox list" to see the blocked keys and their errors.
  2. Fix the cause, for example by deploying a corrected handler. The consumer retries by itself.
  3. If an event can never be handled, run "walrelay inbox discard" for it.

Set DATABASE_URL to the consumer's database, directly or through a pooler in session mode. The commands
need no Kafka and no outbox, and work for consumers in any language. They need SELECT on
<inbox>_dead_letter, and discard also needs EXECUTE on <inbox>_claim. "walrelay migrate inbox" prints
the SQL that installs the inbox.

Each event has a reason: error (the consumer has failed to handle it) or blocked (by an earlier one).
In --json, they have the values "poison" and "behind".
Filters can be repeated: values of one flag are ORed, different flags are ANDed.`,
		Example: `  walrelay inbox list --consumer billing
  walrelay inbox show 0190b5f0-3c1e-7a52-8f7e-2b1d6c9a4e11
  walrelay inbox discard --consumer billing --key 42 --dry-run`,
	}, newListCommand(), newShowCommand(), newDiscardCommand())
}

func newListCommand() *cobra.Command {
	var f flags
	var olderThan time.Duration
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the blocked keys of each consumer with their errors, oldest first",
		Long: `Lists each key that has a matching event. A line shows the key's first event, which is the cause, and
how many later events that one blocks. An event without a key blocks no other, and has its own line.

With --older-than, the exit code is 1 if a key is listed, so that a cron job can alert. The command
reads neither payloads nor headers, so its role needs no access to those columns.`,
		Example: `  walrelay inbox list
  walrelay inbox list --key 42 --events
  walrelay inbox list --older-than 5m`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if f.json && !cmd.Flags().Changed("limit") {
				f.filter.limit = 0
			}
			if olderThan < 0 {
				return cli.Usagef("--older-than must not be negative")
			}
			if cmd.Flags().Changed("older-than") {
				f.filter.olderThan = &olderThan
			}
			return f.withStore(cmd, func(ctx context.Context, s store) error { return f.list(ctx, cmd.OutOrStdout(), s) })
		},
	}

	f.addFilters(cmd)
	cmd.Flags().IntVar(&f.filter.limit, "limit", display.ListLimit, "list the first `n` lines; 0 lists all, the default with --json")
	cmd.Flags().DurationVar(&olderThan, "older-than", 0, "events stored for longer than this `duration`; exit with 1 if there are any")
	cmd.Flags().BoolVar(&f.everyEvent, "events", false, "list each matching event, instead of the first of its key")
	return cmd
}

func newShowCommand() *cobra.Command {
	var f flags
	cmd := &cobra.Command{
		Use:   "show <event id>",
		Short: "Show a failed event with its payload and suggested next steps",
		Long: `Shows the event for each consumer that has stored it. A binary payload is printed in hex, after \x.
If two outboxes both have a failed event 42, the second has the id 42#from:<source>.`,
		Example: `  walrelay inbox show 0190b5f0-3c1e-7a52-8f7e-2b1d6c9a4e11`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) != 1 {
				return cli.Usagef("specify one event by its id, as shown by walrelay inbox list\nsee: %s --help", cmd.CommandPath())
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			f.filter.eventIDs = args
			return f.withStore(cmd, func(ctx context.Context, s store) error { return f.show(ctx, cmd.OutOrStdout(), s) })
		},
	}

	f.add(cmd)
	return cmd
}

func newDiscardCommand() *cobra.Command {
	var f flags
	cmd := &cobra.Command{
		Use:   "discard",
		Short: "Delete failed events without handling them",
		Long: `Claims the events for their consumer without handling them, so it also skips them if Kafka delivers
them again. The consumer can keep running. Its next retry handles the events that they have blocked,
unless those also match the filter. Note that --key matches the blocked events too.

A filter is required, as is confirmation or --yes. If the events belong to several consumers, name
them with --consumer. The command covers only the events that it has counted, in one transaction.
It prints each outcome: discarded, or gone if the event was handled or discarded meanwhile. The exit
code is 1 if one was gone.

An event whose id does not fit the column event_id of your own inbox table cannot be claimed. It is
deleted instead, which needs DELETE on <inbox>_dead_letter.`,
		Example: `  walrelay inbox discard --event-id 0190b5f0-3c1e-7a52-8f7e-2b1d6c9a4e11
  walrelay inbox discard --consumer billing --key 42 --yes`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			f.completeFilter()
			if f.filter.isEmpty() {
				return cli.Usagef("specify which events to discard, for example with --event-id or --key\nsee: %s --help", cmd.CommandPath())
			}
			return f.withStore(cmd, func(ctx context.Context, s store) error { return f.discard(ctx, cmd, s) })
		},
	}

	f.addFilters(cmd)
	cmd.Flags().IntVar(&f.filter.limit, "limit", 0, "select only the first `n` events; 0 selects all")
	cmd.Flags().BoolVar(&f.dryRun, "dry-run", false, "only count the matching events, by reason and topic")
	cmd.Flags().BoolVar(&f.yes, "yes", false, "do not ask for confirmation")
	return cmd
}

// flags are shared by the subcommands.
type flags struct {
	table        string
	filter       filter
	since, until cli.TimeFlag
	json         bool
	everyEvent   bool
	dryRun, yes  bool
}

func (f *flags) add(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.table, "table", defaultInbox, "inbox table, as schema.table")
	cmd.Flags().StringArrayVar(&f.filter.consumers, "consumer", nil, "events of the consumer with this `name`; repeatable")
	cmd.Flags().BoolVar(&f.json, "json", false, "print one JSON object per line")
}

func (f *flags) addFilters(cmd *cobra.Command) {
	f.add(cmd)
	cmd.Flags().StringArrayVar(&f.filter.eventIDs, "event-id", nil, "events with this `id`")
	cmd.Flags().StringArrayVar(&f.filter.keys, "key", nil, "events with this record `key`")
	cmd.Flags().StringArrayVar(&f.filter.topics, "topic", nil, "events from this `topic`")
	cmd.Flags().Var(&f.since, "since", "events stored since this `time`: 2026-01-31T08:00:00Z, 2026-01-31 or 2h (ago)")
	cmd.Flags().Var(&f.until, "until", "events stored before this `time`")
}

// completeFilter copies the flags that are not bound to their destination.
func (f *flags) completeFilter() {
	if !f.since.IsZero() {
		f.filter.since = &f.since.Time
	}
	if !f.until.IsZero() {
		f.filter.until = &f.until.Time
	}
}

// withStore validates the flags, connects to the consumer's database and calls do.
func (f *flags) withStore(cmd *cobra.Command, do func(context.Context, store) error) error {
	ctx := cmd.Context()
	f.completeFilter()
	if f.filter.limit < 0 {
		return cli.Usagef("--limit must not be negative")
	}

	inbox, err := outbox.ParseTable(f.table)
	if err != nil {
		return cli.Usagef("--table: %w", err)
	}

	conn, err := cli.Connect(ctx)
	if fatal, ok := errors.AsType[*postgres.FatalError](err); ok && postgres.HasCode(err, pgerrcode.InvalidCatalogName) {
		fatal.Remedy = "set DATABASE_URL to the consumer's database"
	}
	if err != nil {
		return err
	}
	defer postgres.Close(conn.PgConn())

	// With the default of 4 MB, grouping 100,000 keys would spill to disk.
	if _, err := postgres.Exec(ctx, conn, "set work_mem = '64MB'"); err != nil {
		return err
	}

	s := store{conn: conn, inbox: inbox}
	return s.explain(ctx, do(ctx, s))
}
