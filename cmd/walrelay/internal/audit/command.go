package audit

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/progress"
	"walrelay/config"
)

// auditHeapLimit keeps the process, including its code and stacks, within about 80 MiB.
const auditHeapLimit = 38 << 20

// auditOutput holds the flags that affect only how the result is reported.
type auditOutput struct{ json, strict bool }

var errAuditInterrupted = errors.New("audit interrupted: there is no result")

// passes takes the warning that the command has other settings than the last relay, or "". It then cannot tell a
// rerouted event from a lost one, and a scheduled audit must not pass.
func (o auditOutput) passes(r *Report, warning string) bool {
	misconfigured := warning != "" && r.rerouted > 0
	return !r.Failed() && !misconfigured && (!o.strict || r.Unverified == 0)
}

func Command() *cobra.Command {
	var since, until cli.TimeFlag
	var o Options
	var eventID string
	var output auditOutput
	cmd := &cobra.Command{
		Use:         "audit",
		Short:       "Verify that every published row is on Kafka, or find out where one event is",
		Annotations: cli.ActsOnAllTablesUnless("event-id"),
		Long: `Compares the published rows of the outbox table with the committed records on Kafka, by event id,
topic, key, value and partition. Reports missing, mismatched, duplicated and out-of-order events.
Run it with the relay's environment. It changes nothing, and the relay can keep running.

--event-id reports where one event is: it has no row, or is pending, blocked by a dead letter,
dead-lettered, discarded, on Kafka at a partition and offset, or missing. The exit code is then 0 only
if the event is on Kafka as expected.

Otherwise rows are selected by created_at, and --key or --aggregate-id restricts them further. The
Kafka user needs Read, Describe and DescribeConfigs on the topics. A large audit uses about 250 bytes
per event in TMPDIR, or several passes if TMPDIR is not writable.

Exit code 1 means that an event is missing, mismatched or unroutable, or that the audit did not
finish. Events that retention or compaction may have removed, that an earlier publisher has sent
without their id, or whose earlier topic cannot be checked are unverified, and fail the audit only with
--strict, or if it has other settings than the relay.
Duplicates and ordering do not affect the exit code.

The audit needs about 80 MiB of memory. Without DescribeConfigs, it cannot tell a lost record from an
expired one. Without TMPDIR, it can fail above 65,536 events. If the table has no created_at, it selects
rows by published_at. It fails if a partition delivers no records for 30 s, or if a former leader
answers for it. It has these limits:

  - It cannot see events whose rows are gone. Of the headers, it compares only those that identify the
    event.
  - It reports an event as missing if its topic was deleted or renamed, if its row was marked without
    being published, or if another producer's tombstone has removed its key and has expired too.
  - If the relay has had other topics or another format, it also looks where the stored settings of a
    row's time sent it. A row that it does not find there is unverified if that topic is gone, truncated
    or unreadable, if a needed setting is masked or unrecorded, or if the row has no mark or was retried.
  - A row that was updated after publishing, or whose dead letter alone was corrected, is mismatched.
  - It assumes that your clocks agree within five minutes, and that a row is marked within an hour of
    being published. Otherwise it can wrongly report an event as missing.
  - It reads a topic from the time of the event to the end, and a compacted topic possibly in full.
  - It recognizes the records of an earlier worker by their values. A row that the worker has sent can
    still be missing if it was sent during a rollback or with another value, if several rows have that
    value, or if it had another key and TMPDIR is not writable. Check those before you replay.
  - It needs the schema registry to compare Avro or Protobuf values. A record is mismatched if its
    schema was permanently deleted, or its subject has changed to JSON Schema. The audit fails if
    ROUTER_SCHEMA_SUBJECT has {topic} in its schema context. --ignore-values avoids all of that.
  - With RELAY_AFTER_PUBLISH=keep, --event-id waits up to 20 s for the relay to catch up, and searches
    the whole topic if the row has no created_at.`,
		Example: `  walrelay audit
  walrelay audit --event-id 0190b5f0-3c1e-7a52-8f7e-2b1d6c9a4e11
  walrelay audit --aggregate-id 44 --since 72h
  walrelay audit --since 2h --strict
  walrelay audit --since '2026-01-31 08:00:00+00' --until '2026-01-31 09:30:00 UTC'
  walrelay audit --json | jq '.missing, .examples.missing'`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if until.IsZero() {
				until.Time = time.Now()
			}

			switch flags := cmd.Flags(); {
			case flags.Changed("event-id") && eventID == "":
				return cli.Usagef("--event-id is empty")
			case flags.Changed("aggregate-id") && o.AggregateID == "":
				return cli.Usagef("--aggregate-id is empty")
			case flags.Changed("key") && o.Key == "":
				return cli.Usagef("--key is empty")
			case eventID != "" && (flags.Changed("since") || flags.Changed("until") || o.AggregateID != "" || o.Key != ""):
				return cli.Usagef("--event-id cannot be combined with --since, --until, --key or --aggregate-id")
			case !since.Before(until.Time):
				return cli.Usagef("--since must be before --until")
			case o.Examples < 0 || o.Examples > 10_000:
				return cli.Usagef("--examples must be between 0 and 10000")
			}

			o.Since = since.Time
			o.Until = until.Time
			if cli.ActsOnFleet(cmd.Context()) {
				return auditFleet(cmd, o, output)
			}
			return runAudit(cmd, o, eventID, output)
		},
	}

	since.Time = time.Now().Add(-24 * time.Hour)
	flags := cmd.Flags()
	flags.StringVar(&eventID, "event-id", "", "report only where the event with this `id` is")
	flags.StringVar(&o.Key, "key", "", "audit only the rows with this record `key`")
	flags.StringVar(&o.AggregateID, "aggregate-id", "", "audit only the rows of the aggregate with this `id`")
	flags.Var(&since, "since", "created since `time`: 2026-01-31T08:00:00Z, 2026-01-31 (UTC) or 2h (ago)")
	flags.Lookup("since").DefValue = "24h"
	flags.Var(&until, "until", "rows created before this `time` (default now)")
	flags.IntVar(&o.Examples, "examples", 10, "number of `events` to list for each kind of finding")
	flags.BoolVar(&output.strict, "strict", false, "also exit with code 1 if any event is unverified")
	flags.BoolVar(&o.IgnoreValues, "ignore-values", false, "do not compare values, for payloads that are updated or erased after publishing")
	flags.BoolVar(&output.json, "json", false, "print one JSON object")
	flags.SortFlags = false
	cli.RefuseRepeats(cmd, "event-id", "key", "aggregate-id")
	return cmd
}

func runAudit(cmd *cobra.Command, o Options, eventID string, output auditOutput) error {
	cfg, warnings, err := config.Load(os.Environ())
	if err != nil {
		return err
	}

	o.Line = progress.NewLine(cmd.ErrOrStderr(), printer.IsTerminal(cmd.ErrOrStderr()))
	o.Log = cli.NewLogger(cfg.Log, o.Line)
	for _, w := range warnings {
		o.Log.Warn(w)
	}

	LimitAuditMemory(1)
	ctx, stop := cli.StopOnSignals(cmd.Context(), o.Log, func() {})
	defer stop()

	warning, err := warnOfAuditSettings(ctx, o.Line, o, cfg)
	if err != nil {
		return err
	}
	if eventID != "" {
		return auditEvent(ctx, cmd.OutOrStdout(), WithSettings(o, cfg), cfg, eventID, output.json)
	}

	report, err := Run(ctx, WithSettings(o, cfg))
	if ctx.Err() != nil {
		return errAuditInterrupted
	}
	if err != nil {
		return err
	}

	if warning != "" && report.Missing > 0 {
		report.Cautions = slices.Insert(report.Cautions, 0, warning)
	}

	if output.json {
		err = printer.IndentedJSON(cmd.OutOrStdout(), report)
	} else {
		printAudit(cmd.OutOrStdout(), report, cli.Program(cmd.Context()))
	}

	return errors.Join(err, cli.ExitStatus(output.passes(report, warning)))
}

// auditEvent answers walrelay audit --event-id.
func auditEvent(ctx context.Context, out io.Writer, o Options, cfg config.Config, id string, asJSON bool) error {
	event, err := findEvent(ctx, o, cfg, id)
	switch {
	case ctx.Err() != nil:
		return errAuditInterrupted
	case err != nil:
		return err
	case asJSON:
		err = printer.IndentedJSON(out, event)
	default:
		printEvent(out, event, cli.Program(ctx), cfg.Relay.AfterPublish)
	}

	return errors.Join(err, cli.ExitStatus(event.State == OnKafka))
}

func warnOfAuditSettings(ctx context.Context, stderr io.Writer, o Options, cfg config.Config) (string, error) {
	var unneeded []string
	if o.IgnoreValues {
		unneeded = []string{"ROUTER_SCHEMA_REGISTRY_URL"}
	}
	return cli.WarnOfOtherSettings(ctx, stderr, cfg, "Correct the settings and repeat the audit before any replay.", unneeded...)
}

// LimitAuditMemory tunes the garbage collector for a number of concurrent audits.
func LimitAuditMemory(audits int64) {
	if os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(audits * auditHeapLimit)
	}
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(400) // the live heap is small, so let the memory limit pace collection
	}
}

// WithSettings adds the relay's settings to the options from the flags.
func WithSettings(o Options, cfg config.Config) Options {
	o.Settings = cfg.Setup()
	o.Kafka = cfg.Kafka
	return o
}

func printAudit(w io.Writer, r *Report, program string) {
	fmt.Fprintf(w, "%s, %s from %s to %s\n\n", r.Table, r.RangeColumn, r.Since.UTC().Format(time.RFC3339), r.Until.UTC().Format(time.RFC3339))
	line := func(n int64, text string) { fmt.Fprintf(w, "%12d  %s\n", n, text) }
	finding := func(n int64, name, detail string) {
		if n > 0 {
			name = strings.ToUpper(name) + detail
		}
		line(n, name)
	}

	var created, replayed string
	if r.Missing > 0 {
		created = fmt.Sprintf(", created from %s to %s", r.OldestMissing.Format(time.RFC3339), r.NewestMissing.Format(time.RFC3339))
	}
	if r.Replayed > 0 {
		replayed = fmt.Sprintf(" (%d of %d extra records are from walrelay replay)", r.Replayed, r.Repeats)
	}

	finding(r.Unverified, "unverified", ", see the limits below")
	line(r.Rows, "published")
	line(r.Found, "on Kafka")
	finding(r.Missing, "missing", created)
	finding(r.Mismatched, "mismatched", " in topic, key, value or partition")
	line(r.Repeated, "duplicated"+replayed)
	line(r.OutOfOrder, "out of order within their key")

	if n := r.Unpublished - r.Excluded; n > 0 {
		line(n, "not published: pending, dead-lettered or discarded (see walrelay status)")
	}
	if r.Excluded > 0 {
		line(r.Excluded, excludedText(r.PendingIf))
	}
	if r.UnauditedPrefix != "" {
		fmt.Fprintln(w, "\nThese numbers cover rows only: events written as logical messages cannot be audited.")
	}

	printExamples(w, "missing", r.Examples.Missing, r.Missing)
	printExamples(w, "mismatched", r.Examples.Mismatched, r.Mismatched)
	printExamples(w, "unroutable", r.Examples.Unroutable, r.Unroutable)
	printExamples(w, "duplicated", r.Examples.Repeated, r.Repeated)
	printExamples(w, "out of order", r.Examples.OutOfOrder, r.OutOfOrder)
	printExamples(w, "not published", r.Examples.Unpublished, r.Unpublished)

	if len(r.Examples.Unpublished) > 0 {
		fmt.Fprintln(w, "\nTo see why an event is not published:", program, "audit --event-id ID")
	}
	if len(r.Cautions) > 0 {
		fmt.Fprintln(w, "\nbefore you republish\n  "+strings.Join(r.Cautions, "\n  "))
	}
	if r.Missing > 0 {
		printRepublishing(w, r, program)
	}
	if r.Mismatched > 0 {
		fmt.Fprintln(w,
			"\nCheck that ROUTER_* and KAFKA_PARTITIONER match the producer of the mismatched records,\nand that the rows were not updated after they were published.")
	}
	printLimits(w, r.Limits)
}

func excludedText(pendingIf string) string {
	return "excluded: neither known to be published, nor pending, which requires " + printer.Escape(pendingIf)
}

func printRepublishing(w io.Writer, r *Report, program string) {
	const title = "\nTo republish missing events:"
	switch {
	case r.Keeps: // replay sends only marked rows
		fmt.Fprintln(w, title, "after a gap,", program, "slot recover; see docs/advanced/without-marks.md#recovery-with-keep")
	case r.FirstMissing == "":
		fmt.Fprintln(w, title, program, "replay --event-id ID,…")
	default: // with an upper bound, a key could end on an older event
		filter := "--from-id " + printer.ShellWord(r.FirstMissing) + filterFlags(r.Key, r.AggregateID)
		fmt.Fprintln(w, title, program, "replay", filter, "--dry-run")
		fmt.Fprintln(w, "Check its counts, then run it without --dry-run. To keep the order, it also resends all later events,\n"+
			"including those of other topics, and rows that were marked in order to skip them.")
	}
}

// filterFlags returns the flags that select the same rows in another command.
func filterFlags(key, aggregateID string) (flags string) {
	if key != "" {
		flags += " --key " + printer.ShellWord(key)
	}
	if aggregateID != "" {
		flags += " --aggregate-id " + printer.ShellWord(aggregateID)
	}
	return flags
}

func printLimits(w io.Writer, limits []string) {
	fmt.Fprintln(w, "\nlimits")
	for _, limit := range limits {
		fmt.Fprintln(w, "  "+limit)
	}
}

func printExamples(w io.Writer, title string, all []Example, of int64) {
	if len(all) == 0 {
		return
	}

	fmt.Fprintf(w, "\n%s\n", title)
	for _, e := range all {
		fmt.Fprintf(w, "  %s  row %s  key %q  %s", printer.Word(e.EventID), printer.Word(e.RowID), printer.Clip(e.Key, 40), e.Topic)
		switch {
		case e.AfterAt != nil:
			fmt.Fprintf(w, " %d/%d, after %s at offset %d", e.Locations[0].Partition, e.Locations[0].Offset, printer.Word(e.After), e.AfterAt.Offset)
		case e.Differs != "":
			fmt.Fprintf(w, ": %s differs at %s %d/%d", e.Differs, e.Locations[0].Topic, e.Locations[0].Partition, e.Locations[0].Offset)
		case e.Times > 0:
			fmt.Fprintf(w, "  %d times:", e.Times)
			for _, p := range e.Locations {
				fmt.Fprintf(w, " %d/%d", p.Partition, p.Offset)
			}
		default:
			fmt.Fprintf(w, "  %s", e.At.Format(time.RFC3339))
		}

		fmt.Fprintln(w)
	}

	if more := of - int64(len(all)); more > 0 {
		fmt.Fprintf(w, "  and %d more\n", more)
	}
}
