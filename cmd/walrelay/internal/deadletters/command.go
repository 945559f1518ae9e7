// Package deadletters implements walrelay dead-letter, which shows, retries and discards dead letters.
package deadletters

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/deadletters/display"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/requests"
	"walrelay/config"
	"walrelay/postgres/deadletter"
)

func Command() *cobra.Command {
	return cli.CommandGroup(&cobra.Command{
		Use:         "dead-letter",
		Short:       "List, show, retry, discard or requeue events that could not be published",
		Annotations: cli.ActsOn(cli.OneTable),
		Long: `Lists, shows, retries, discards or requeues dead letters, the events that could not be published.

A dead letter is stored in the table <outbox>_dead_letter with its error. It blocks later events with
the same key and topic, which are stored there too, to keep their order. Other keys are unaffected.

  1. Run "walrelay dead-letter list" to see the rows and their errors.
  2. Fix the cause: create the topic, raise a limit, or edit the row, for example
       update outbox_dead_letter set topic = null where event_id = '…'
  3. Run "walrelay dead-letter retry" to publish the row and the rows that it blocks.

retry and discard store a request, which the leader or the next relay to start applies. Run them
with the relay's environment (DATABASE_URL, OUTBOX_*, RELAY_*). The relay's role has the required
privileges, and no Kafka connection is needed.

Each row has a reason: error (it cannot be published), blocked (by an earlier dead letter) or paused
(its topic is paused). In --json, the first two are "poison" and "behind", which --reason also accepts.
Filters can be repeated: values of one flag are ORed, different flags are ANDed.

An error has one of these codes:

  too_large      the record exceeds KAFKA_MAX_MESSAGE_BYTES or the topic's max.message.bytes
  topic          the topic was missing or unauthorized for KAFKA_UNKNOWN_TOPIC_WAIT
  unroutable     invalid topic name, headers, partition or timestamp, or not in ROUTER_TOPIC_ALLOW
  invalid_topic  Kafka rejects the topic's name
  undecodable    the relay cannot parse a value, or a migration has replaced its column
  unprintable    PostgreSQL cannot send a value
  no_key         the record has no key, and the topic is compacted
  no_partition   the partition from ROUTER_PARTITION does not exist
  bad_timestamp  ROUTER_TIMESTAMP is outside the topic's message.timestamp limits
  schema         the value does not match the registered schema
  rejected       the broker rejects the record, with the error that "list" shows`,
		Example: `  walrelay dead-letter list --since 2h
  walrelay dead-letter show 0190b5f0-3c1e-7a52-8f7e-2b1d6c9a4e11
  walrelay dead-letter retry --topic shop.order.created
  walrelay dead-letter discard --key 42 --dry-run`,
	}, newListCommand(), newShowCommand(), newRetryCommand(), newDiscardCommand(), newRequeueCommand())
}

func newListCommand() *cobra.Command {
	var f deadLetterFlags
	cmd := &cobra.Command{
		Use:         "list",
		Short:       "List the dead letters, oldest first",
		Annotations: cli.ActsOn(cli.AllTables),
		Long:        `Lists the dead letters and the events that they block, oldest first.`,
		Example: `  walrelay dead-letter list
  walrelay dead-letter list --key 42 --since 2h`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if f.json && !cmd.Flags().Changed("limit") {
				f.filter.Limit = 0
			}
			if cli.ActsOnFleet(cmd.Context()) {
				return f.listFleet(cmd)
			}

			return f.withTable(cmd, func(ctx context.Context, admin *deadletter.Admin, _ config.Config) error {
				l, err := f.list(ctx, admin)
				if err != nil {
					return err
				}
				return f.printList(ctx, cmd.OutOrStdout(), admin, l, cli.Program(ctx), "")
			})
		},
	}

	f.add(cmd, display.ListLimit, "list the first `n` rows; 0 lists all, the default with --json")
	return cmd
}

type deadLetterList struct {
	deadLetters deadletter.Numbers
	summary     deadletter.Summary // of all matching rows; zero with --json
}

func (f *deadLetterFlags) list(ctx context.Context, admin *deadletter.Admin) (l deadLetterList, err error) {
	selected, err := admin.Select(ctx, f.filter)
	if err != nil {
		return l, err
	}

	l.deadLetters = selected.Numbers
	if !f.json && selected.Len() > 0 {
		l.summary, err = admin.Summarize(ctx, f.filter)
	}
	return l, err
}

// printList streams the rows of a list. pipeline is empty unless the command lists several tables.
func (f *deadLetterFlags) printList(ctx context.Context, w io.Writer, admin *deadletter.Admin, l deadLetterList, program, pipeline string) error {
	chunks := admin.Entries(ctx, l.deadLetters)
	if !f.json {
		return printDeadLetters(w, program, chunks, l.summary, f.filter.Empty(), time.Now())
	}

	type line struct {
		Pipeline string `json:"pipeline,omitempty"`
		*deadletter.Entry
	}
	for entries, err := range chunks {
		if err != nil {
			return err
		}

		lines := make([]line, len(entries))
		for i := range entries {
			lines[i] = line{pipeline, &entries[i]}
		}

		if err := printer.JSON(w, lines); err != nil {
			return err
		}
	}

	return nil
}

func newShowCommand() *cobra.Command {
	var f deadLetterFlags
	cmd := &cobra.Command{
		Use:     "show <event id>",
		Short:   "Show a dead letter with its payload and suggested next steps",
		Long:    `Shows a dead letter with its error, the values that a retry would publish, and the next steps.`,
		Example: `  walrelay dead-letter show 0190b5f0-3c1e-7a52-8f7e-2b1d6c9a4e11`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) != 1 {
				return cli.Usagef("specify one row by its event id, as shown by walrelay dead-letter list\nsee: %s --help", cmd.CommandPath())
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			f.filter.EventIDs = args
			return f.withTable(cmd, func(ctx context.Context, admin *deadletter.Admin, _ config.Config) error {
				deadLetters, err := admin.List(ctx, f.filter)
				if err != nil {
					return err
				}
				if len(deadLetters) == 0 {
					return fmt.Errorf("event %s is not in the dead-letter table: it was published, discarded or never dead-lettered", args[0])
				}

				for _, l := range deadLetters { // event ids need not be unique
					if err := showDeadLetter(ctx, cmd.OutOrStdout(), cli.Program(ctx), admin, l, f.json); err != nil {
						return err
					}
				}
				return nil
			})
		},
	}

	cmd.Flags().BoolVar(&f.json, "json", false, "print a JSON object, with the row's columns as text")
	return cmd
}

func newRetryCommand() *cobra.Command {
	var f deadLetterFlags
	cmd := &cobra.Command{
		Use:   "retry",
		Short: "Publish dead letters and the events that they block, in order",
		Long: `Requests a new attempt for all dead letters, or those that match the filters. Rows are routed again,
so fix the row or the configuration first. Blocked rows follow in order and need no request.

The command waits and prints each outcome: published, remains (still a dead letter; "held" in --json)
or asked (request pending). The exit code is 1 if a selected row remains. Without --wait, it waits for
as long as the relay makes progress.`,
		Example: `  walrelay dead-letter retry --dry-run
  walrelay dead-letter retry
  walrelay dead-letter retry --event-id 0190b5f0-3c1e-7a52-8f7e-2b1d6c9a4e11
  walrelay dead-letter retry --code topic --since 2h`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return f.submit(cmd, deadletter.Retry) },
	}

	f.add(cmd, 0, "select only the first `n` rows; 0 selects all")
	f.addRequestFlags(cmd)
	return cmd
}

func newDiscardCommand() *cobra.Command {
	var f deadLetterFlags
	cmd := &cobra.Command{
		Use:   "discard",
		Short: "Delete dead letters without publishing them",
		Long: `Requests deletion of rows from the dead-letter table and the outbox. They are never published. If the
relay lacks DELETE on the outbox, it sets their published_at to 1970-01-01 instead.

Rows blocked by a discarded row are then published, unless they also match the filter. Note that
--key matches the blocked rows too. A filter is required, as is confirmation or --yes.
Without --wait, the command waits for as long as the relay makes progress.

The request covers only the rows that the command has counted. Without DELETE and without a
published_at column, the outbox row stays and looks published. If deleting takes 30 s, as with a
foreign key without an index, other topics wait meanwhile, and the relay then leaves the remaining rows
as if it lacked DELETE. If you delete a dead letter with SQL instead, the relay unblocks its key after
about a minute, and an audit reports the event as missing.`,
		Example: `  walrelay dead-letter discard --event-id 0190b5f0-3c1e-7a52-8f7e-2b1d6c9a4e11
  walrelay dead-letter discard --key 42 --yes`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			f.completeFilter()
			if f.filter.Empty() {
				return cli.Usagef("specify which rows to discard, for example with --event-id or --key\nsee: %s --help", cmd.CommandPath())
			}
			return f.submit(cmd, deadletter.Discard)
		},
	}

	f.add(cmd, 0, "select only the first `n` rows; 0 selects all")
	f.addRequestFlags(cmd)
	cmd.Flags().BoolVar(&f.yes, "yes", false, "do not ask for confirmation")
	return cmd
}

// deadLetterFlags are shared by the subcommands.
type deadLetterFlags struct {
	requests.Session

	filter       deadletter.Filter
	since, until cli.TimeFlag
	json         bool
	dryRun, yes  bool
}

func (f *deadLetterFlags) add(cmd *cobra.Command, limit int, limitUsage string) {
	flags := cmd.Flags()
	flags.StringArrayVar(&f.filter.EventIDs, "event-id", nil, "rows with this event `id`; repeatable")
	flags.StringArrayVar(&f.filter.Keys, "key", nil, "rows with this record `key`")
	flags.StringArrayVar(&f.filter.AggregateTypes, "aggregate-type", nil, "rows with this aggregate `type`, as stored in the table")
	flags.StringArrayVar(&f.filter.EventTypes, "event-type", nil, "rows with this event `type`, as stored in the table")
	flags.StringArrayVar(&f.filter.Topics, "topic", nil, "rows routed to this `topic`")
	flags.StringArrayVar(&f.filter.Reasons, "reason", nil, "rows with this `reason`: error, blocked or paused")
	flags.StringArrayVar(&f.filter.Codes, "code", nil, "rows with this `code`, such as too_large, unroutable or topic")
	flags.Var(&f.since, "since", "earliest dead-letter `time`: 2026-01-31T08:00:00Z, 2026-01-31 (UTC) or 2h (ago)")
	flags.Var(&f.until, "until", "rows dead-lettered before this `time`")
	flags.IntVar(&f.filter.Limit, "limit", limit, limitUsage)
	flags.BoolVar(&f.json, "json", false, "print one JSON object per line")
}

func (f *deadLetterFlags) addRequestFlags(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&f.dryRun, "dry-run", false, "only count the matching rows, by reason and topic")
	cmd.Flags().DurationVar(&f.Wait, "wait", requests.DefaultWait, "how long to wait for the relay's answer; 0s does not wait")
}

// completeFilter copies the flags that are not bound to their destination.
func (f *deadLetterFlags) completeFilter() {
	f.filter.Since = f.since.Time
	f.filter.Until = f.until.Time
	f.EventIDs = f.filter.EventIDs
}

// apply completes the filter and validates the flags.
func (f *deadLetterFlags) apply() error {
	f.completeFilter()
	for i, word := range f.filter.Reasons {
		reason, known := display.ParseReason(word)
		if !known {
			return cli.Usagef("--reason: %q is unknown: use error, blocked or paused", word)
		}
		f.filter.Reasons[i] = string(reason)
	}

	if f.filter.Limit < 0 {
		return requests.ErrNegative
	}
	return nil
}

// withTable validates the flags and calls do with the configured dead-letter table.
func (f *deadLetterFlags) withTable(cmd *cobra.Command, do func(context.Context, *deadletter.Admin, config.Config) error) error {
	if err := f.apply(); err != nil {
		return err
	}
	return f.WithTable(cmd, do)
}
