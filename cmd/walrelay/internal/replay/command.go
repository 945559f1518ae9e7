package replay

import (
	"context"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/progress"
	"walrelay/config"
	"walrelay/postgres"
	"walrelay/router"
	"walrelay/runner/memory"
)

// replayFlags holds the flags as typed, except that check makes relative times absolute.
type replayFlags struct {
	filter       Filter
	since, until string
	all, dryRun  bool
	topic        string
	rate         int
}

func Command() *cobra.Command { return new(replayFlags).command() }

func (f *replayFlags) command() *cobra.Command {
	cmd := &cobra.Command{
		Use:         "replay",
		Short:       "Republish events that were already published",
		Annotations: cli.ActsOnAllTablesIf("dry-run"),
		Long: `Republishes outbox rows that are marked as published, for consumers that lost or mishandled them.
A row must match all filters. Use --dry-run to count the rows first.

Run it with the relay's environment. Records get the same topic, key and value as before, the header
replayed: true, and no position header. Each key is replayed in row id order, or in created_at order
if row ids are not integers. The order column of "walrelay migrate mark" takes precedence over both.
Consumers that deduplicate by event id ignore replayed events.

On a compacted topic, a replayed event supersedes newer records of its key, including tombstones.
The command warns about such topics. Use --topic to publish elsewhere.

The relay can keep running. A replay skips pending rows and dead letters, and does not write to
the database.

After Ctrl-C, SIGTERM, SIGHUP or an error, it waits for records in flight and prints how to resume.
Unpublishable events (too large, invalid topic) are skipped and listed, and the exit code is 1. An
unavailable topic stops the replay after KAFKA_UNKNOWN_TOPIC_WAIT.

Replay requires RELAY_AFTER_PUBLISH=mark and reaches back as far as OUTBOX_RETENTION. It includes
rows that were marked without being published (manually, by their writer, or by
RELAY_EXISTING_ROWS=skip).

Without the order column, rows with UUID or text ids and the same created_at are sorted by id, which
keeps their order only with time-ordered UUIDs. If there is no created_at, published_at takes its
place. With such ids or the order column, the replay scans the whole table, and --from-id and --to-id
must name existing rows. On a terminal, it asks first if its settings differ from the relay's, or if
only some of the rows belong to --topic.`,
		Example: `  walrelay replay --event-type OrderCreated --since 2h --dry-run
  walrelay replay --event-type OrderCreated --since 2h
  walrelay replay --aggregate-type Order --aggregate-id 42
  walrelay replay --event-id 0190b5f0-3c1e-7a52-8f7e-2b1d6c9a4e11
  walrelay replay --since 2026-01-31T08:00:00Z --until 2026-01-31T09:30:00Z --rate 500
  walrelay replay --all --topic shop.rebuild        # every published row in the table`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := f.check(cmd); err != nil {
				return cli.Usagef("%w\nsee: %s --help", err, cmd.CommandPath())
			}
			if cli.ActsOnFleet(cmd.Context()) {
				return f.surveyFleet(cmd)
			}
			return f.run(cmd)
		},
	}

	flags := cmd.Flags()
	flags.StringSliceVar(&f.filter.EventIDs, "event-id", nil, "events with these comma-separated `ids`")
	flags.StringVar(&f.filter.Rows.From, "from-id", "", "first row `id` to replay")
	flags.StringVar(&f.filter.Rows.To, "to-id", "", "last row `id` to replay")
	flags.StringVar(&f.since, "since", "", "created since `time`: 2026-01-31T08:00:00Z, 2026-01-31 (UTC) or 2h (ago)")
	flags.StringVar(&f.until, "until", "", "events created before this `time`")
	flags.StringVar(&f.filter.Key, "key", "", "events with this record `key`: the partition key, or else the aggregate id")
	flags.StringVar(&f.filter.AggregateType, "aggregate-type", "", "events with this aggregate `type`, as written in the table")
	flags.StringVar(&f.filter.AggregateID, "aggregate-id", "", "events of the aggregate with this `id`")
	flags.StringVar(&f.filter.EventType, "event-type", "", "events of this `type`, as written in the table")
	flags.BoolVar(&f.all, "all", false, "every published row, instead of a filter")
	flags.StringVar(&f.topic, "topic", "", "publish all selected events to this `topic` instead of their own")
	flags.IntVar(&f.rate, "rate", 0, "maximum `events` per second (default no limit)")
	flags.BoolVar(&f.dryRun, "dry-run", false, "show the number of events per topic and their age, without publishing")
	flags.SortFlags = false
	cli.RefuseRepeats(cmd, "from-id", "to-id", "since", "until", "key", "aggregate-type", "aggregate-id", "event-type", "topic")
	return cmd
}

// filterFlags are the flags that select rows.
var filterFlags = []string{"event-id", "from-id", "to-id", "since", "until", "key", "aggregate-type", "aggregate-id", "event-type"}

// check validates the flags and completes the filter. It rejects an empty value, which usually comes
// from an unset shell variable and would select every row.
func (f *replayFlags) check(cmd *cobra.Command) error {
	flags := cmd.Flags()
	chosen := 0
	for _, name := range append(filterFlags, "topic") {
		if !flags.Changed(name) {
			continue
		}

		if value := flags.Lookup(name).Value.String(); value == "" || value == "[]" {
			return fmt.Errorf("--%s is empty", name)
		}

		if name != "topic" {
			chosen++
		}
	}

	switch {
	case chosen == 0 && !f.all:
		return fmt.Errorf("select the events to replay with --%s; or --all", strings.Join(filterFlags, ", --"))
	case chosen > 0 && f.all:
		return errors.New("--all cannot be combined with a filter")
	case f.rate < 0 || f.rate > 1_000_000 || f.rate == 0 && flags.Changed("rate"):
		return errors.New("--rate must be between 1 and 1000000 events per second")
	}

	if f.topic != "" {
		if err := router.CheckTopic(f.topic); err != nil {
			return fmt.Errorf("--topic: %w", err)
		}
	}

	return postgres.Join(resolveTime("since", &f.since, &f.filter.Since), resolveTime("until", &f.until, &f.filter.Until))
}

// resolveTime parses a time and rewrites text as an absolute time, for the resume command.
func resolveTime(name string, text *string, at *time.Time) error {
	if *text == "" {
		return nil
	}

	var given cli.TimeFlag
	if err := given.Set(*text); err != nil {
		return fmt.Errorf("--%s: %q is not a time: %w", name, *text, err)
	}

	*at = given.UTC().Truncate(time.Microsecond)
	*text = at.Format(time.RFC3339Nano)
	return nil
}

func (f *replayFlags) run(cmd *cobra.Command) error {
	cfg, warnings, err := config.Load(os.Environ())
	if err != nil {
		return err
	}

	line := progress.NewLine(cmd.ErrOrStderr(), printer.WantsColor(cmd.ErrOrStderr()))
	log := cli.NewLogger(cfg.Log, line)
	for _, w := range warnings {
		log.Warn(w)
	}

	memory.SetLimit(cfg.Relay.MemoryLimit)
	r, err := newReplay(f.options(cfg, log, line))
	if err != nil {
		return config.Problems{err}
	}
	defer r.Close()

	ctx, stop := cli.StopOnSignals(cmd.Context(), log, r.abort, cli.Hangup()...)
	defer stop()

	err = f.replay(ctx, cmd, cfg, r)
	if _, invalid := errors.AsType[*cli.UsageError](err); invalid {
		return cli.Usagef("%w\nsee: %s --help", err, cmd.CommandPath())
	}

	return err
}

func (f *replayFlags) options(cfg config.Config, log *slog.Logger, line *progress.Line) Options {
	return Options{
		Settings: cfg.Setup(), Kafka: cfg.Kafka,
		PageRows: cfg.Polling.BatchRows, PageBytes: int(cfg.Polling.BatchBytes), ShutdownTimeout: cfg.Relay.ShutdownTimeout,
		Filter: f.filter, Topic: f.topic, Rate: f.rate, Log: log, Line: line,
	}
}

func (f *replayFlags) replay(ctx context.Context, cmd *cobra.Command, cfg config.Config, r *Replay) error {
	line := r.o.Line
	stdout := cmd.OutOrStdout()
	doubtful, err := f.warnOfSettings(ctx, line, cfg)
	if err != nil {
		return err
	}

	survey, err := r.Survey(ctx)
	line.Clear()
	if err == nil {
		doubtful = f.warnOfMixedTopics(line, survey) || doubtful
		warnIfCompacted(ctx, line, cfg.Kafka, r.o.Log, survey)
	}

	switch {
	case ctx.Err() != nil:
		return errors.New("interrupted while counting rows: nothing was published")
	case err != nil:
		return err
	case f.dryRun:
		printSurvey(stdout, survey, time.Now())
		return nil
	case survey.Published == 0:
		return fmt.Errorf("no published row matches%s", skippedNote(survey))
	case doubtful:
		if err := confirmReplay(ctx, cmd); err != nil {
			return err
		}
	}

	attrs := []any{"events", survey.Published, "left_to_the_relay", survey.Unpublished, "in_order_of", survey.Order}
	if survey.Rows.From != "" {
		attrs = append(attrs, "from_row", survey.Rows.From, "to_row", survey.Rows.To)
	}

	r.o.Log.Info("replaying", attrs...)
	began := time.Now()
	result, err := r.Run(ctx, survey)
	if err == nil && result.Skipped == 0 {
		fmt.Fprintf(stdout, "%s published again in %v%s\n",
			printer.Count(int(result.Published), "event"), time.Since(began).Round(time.Millisecond), skippedNote(survey))
		return nil
	}

	if ctx.Err() != nil && err != nil {
		err = errors.New("stopped")
	}

	return f.failure(survey, result, err)
}

// skippedNote mentions the matching rows that are not published, if there are any.
func skippedNote(s *Survey) string {
	if s.Unpublished == 0 {
		return ""
	}
	return fmt.Sprintf(" (not published, and left to the relay: %s)", printer.Count(int(s.Unpublished), "row"))
}

// failure reports the progress, the skipped rows and the resume command. err is nil if the replay
// reached the end.
func (f *replayFlags) failure(s *Survey, r Result, err error) error {
	var text strings.Builder
	if err != nil {
		fmt.Fprintf(&text, "%v: ", err)
	}

	fmt.Fprintf(&text, "%d of %s published again, and acknowledged by Kafka", r.Published, printer.Count(int(s.Published), "event"))
	if r.Unconfirmed > 0 {
		fmt.Fprintf(&text, "; up to %d more may be on Kafka, and will be duplicated on resume", r.Unconfirmed)
	}

	if r.Skipped > 0 {
		fmt.Fprintf(&text, "\n%s skipped as unpublishable:", printer.Count(int(r.Skipped), "event"))
		for _, fault := range r.Faults {
			fmt.Fprintf(&text, "\n  row %s, event %s: %v", printer.Word(fault.RowID), printer.Word(fault.EventID), printer.Escape(fault.Err.Error()))
		}
		if more := int(r.Skipped) - len(r.Faults); more > 0 {
			fmt.Fprintf(&text, "\n  and %d more", more)
		}
		text.WriteString("\nfix the cause, then replay them with --event-id")
	}

	if err != nil {
		fmt.Fprintf(&text, "\nresume with:\n  %s", f.resumeCommand(r.Remaining))
	}

	return errors.New(text.String())
}

// resumeCommand returns the command that replays the remaining rows.
func (f *replayFlags) resumeCommand(rows Rows) string {
	words := []string{"walrelay", "replay"}
	for _, flag := range []struct{ name, value string }{
		{"event-id", csvLine(f.filter.EventIDs)}, {"key", f.filter.Key}, {"aggregate-type", f.filter.AggregateType},
		{"aggregate-id", f.filter.AggregateID}, {"event-type", f.filter.EventType},
		{"since", f.since}, {"until", f.until}, {"from-id", rows.From}, {"to-id", rows.To}, {"topic", f.topic},
	} {
		if flag.value != "" {
			words = append(words, "--"+flag.name, printer.ShellWord(flag.value))
		}
	}

	if f.all && rows == (Rows{}) {
		words = append(words, "--all")
	}
	if f.rate > 0 {
		words = append(words, "--rate", strconv.Itoa(f.rate))
	}

	return strings.Join(words, " ")
}

// csvLine encodes values for a list flag.
func csvLine(values []string) string {
	var text strings.Builder
	w := csv.NewWriter(&text)
	_ = w.Write(values) // writing to a strings.Builder cannot fail
	w.Flush()
	return strings.TrimSuffix(text.String(), "\n")
}

func printSurvey(w io.Writer, s *Survey, now time.Time) {
	for _, topic := range slices.Sorted(maps.Keys(s.Topics)) {
		fmt.Fprintf(w, "%10d  %s\n", s.Topics[topic], topic)
	}

	if s.Unroutable > 0 {
		fmt.Fprintf(w, "%10d  without a valid topic: these would be skipped\n", s.Unroutable)
	}

	fmt.Fprintf(w, "%10d  in all", s.Published)
	if !s.Oldest.IsZero() {
		age := func(at time.Time) time.Duration { return now.Sub(at).Round(time.Second) }
		fmt.Fprintf(w, ", the oldest %v old (%s), the newest %v", age(s.Oldest), s.Oldest.UTC().Format(time.RFC3339), age(s.Newest))
	}

	fmt.Fprintln(w)
	if s.Unpublished > 0 {
		fmt.Fprintf(w, "%10d  not published: pending, dead-lettered or discarded\n", s.Unpublished)
	}

	if len(s.UsualTopics) > 0 {
		fmt.Fprintln(w, "\nWithout --topic, this command would publish them to:")
	}
	for _, topic := range slices.Sorted(maps.Keys(s.UsualTopics)) {
		fmt.Fprintf(w, "%10d  %s\n", s.UsualTopics[topic], topic)
	}
}
