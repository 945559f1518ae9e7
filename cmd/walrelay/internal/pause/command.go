// Package pause implements walrelay pause and walrelay resume.
package pause

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/requests"
	"walrelay/config"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/settle"
	"walrelay/postgres/slot"
	"walrelay/relay"
)

// withdrawalAdvice is for an operator who pauses in order to remove wrong events.
const withdrawalAdvice = `Deleting or changing a row does not withdraw its event from a stream or from the dead-letter table.
See docs/operate/audit-and-replay.md#withdraw-waiting-events.`

// flags are those of pause and resume.
type flags struct{ requests.Session }

func Command() *cobra.Command {
	var f flags
	var topics []string
	var status bool
	cmd := &cobra.Command{
		Use:         "pause",
		Short:       "Pause publishing, entirely or for some topics",
		Annotations: cli.ActsOn(cli.AllTables),
		Long: `Pauses the relay or individual topics until "walrelay resume". A pause applies to every relay of the
table and survives restarts.

While the relay is paused, rows stay pending in the outbox and the replication slot retains WAL. At
REPLICATION_MAX_RETAINED_WAL, RELAY_MODE=auto drops the slot and later publishes from the table;
RELAY_MODE=wal only warns, and so does auto if polling cannot replace the slot.

While a topic is paused, its rows are stored in order in the dead-letter table and other topics
continue. That costs an extra write per row, so resume before millions accumulate.

` + withdrawalAdvice + `

The command returns once the relay has applied the pause and no affected record is in flight. It
writes to walrelay_state, so run it with the relay's environment.`,
		Example: `  walrelay pause
  walrelay pause --topic shop.order.created --topic shop.order.paid
  walrelay pause --status`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if status && len(topics) > 0 {
				return cli.Usagef("--status and --topic cannot be combined: --status shows all topics")
			}
			if err := checkTopicNames(topics); err != nil {
				return err
			}
			if !status {
				defer f.WatchInterrupt(cmd)()
			}
			if cli.ActsOnFleet(cmd.Context()) && status {
				return f.printFleetPause(cmd)
			}
			if cli.ActsOnFleet(cmd.Context()) {
				return f.pauseFleet(cmd, topics)
			}

			return f.WithTable(cmd, func(ctx context.Context, admin *deadletter.Admin, cfg config.Config) error {
				if status {
					return printPause(ctx, cmd.OutOrStdout(), admin, cfg)
				}
				return f.pause(ctx, cmd.OutOrStdout(), admin, cfg, topics)
			})
		},
	}

	cmd.Flags().StringArrayVar(&topics, "topic", nil, "pause only this `topic`; repeatable")
	cmd.Flags().BoolVar(&status, "status", false, "only show what is paused, since when, and how many rows are waiting")
	cmd.Flags().DurationVar(&f.Wait, "wait", requests.DefaultWait, "how long to wait for the relay; 0s does not wait")
	return cmd
}

// ResumeCommand returns walrelay resume.
func ResumeCommand() *cobra.Command {
	var f flags
	var topics []string
	cmd := &cobra.Command{
		Use:         "resume",
		Short:       "Resume publishing after walrelay pause",
		Annotations: cli.ActsOn(cli.AllTables),
		Long: `Resumes the relay or individual topics. Rows committed during the pause are published in order. A
topic's rows in the dead-letter table are published before new ones, and the command waits for them.
Without --wait, it waits for as long as the relay makes progress.

Without --topic, paused topics stay paused. If no relay has published the table yet, the command warns
if RELAY_EXISTING_ROWS in its own environment would refuse the pending rows.`,
		Example: `  walrelay resume
  walrelay resume --topic shop.order.created`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			defer f.WatchInterrupt(cmd)()
			if cli.ActsOnFleet(cmd.Context()) {
				return f.resumeFleet(cmd, topics)
			}
			return f.WithTable(cmd, func(ctx context.Context, admin *deadletter.Admin, cfg config.Config) error {
				return f.resume(ctx, cmd.OutOrStdout(), admin, cfg, topics)
			})
		},
	}

	cmd.Flags().StringArrayVar(&topics, "topic", nil, "resume this `topic`; repeatable")
	cmd.Flags().DurationVar(&f.Wait, "wait", requests.DefaultWait, "how long to wait for the relay; 0s does not wait")
	return cmd
}

// checkTopicPause rejects settings with which the relay cannot store the rows of a paused topic.
func checkTopicPause(cfg config.Config, topics []string) error {
	if len(topics) > 0 && cfg.Relay.OnPoison == relay.Halt {
		return cli.Usagef("a relay with RELAY_ON_POISON=halt would halt at the first row of a paused topic: " +
			"pause the whole relay, or set RELAY_ON_POISON=dead-letter")
	}

	if len(topics) > 0 && !cfg.Relay.UsesDeadLetters() {
		return cli.Usagef("a relay with RELAY_AFTER_PUBLISH=keep cannot store the rows of a paused topic: pause the whole relay, or set RELAY_KEEP_DEAD_LETTERS=true")
	}
	return nil
}

func (f *flags) pause(ctx context.Context, w io.Writer, admin *deadletter.Admin, cfg config.Config, topics []string) error {
	if err := checkTopicPause(cfg, topics); err != nil {
		return err
	}

	if len(topics) == 0 && cfg.Relay.Mode != relay.Polling {
		warnOfSlotExpiry(ctx, w, cfg)
	}

	err := f.setPause(ctx, admin, true, topics)
	if err != nil && !deadletter.IsUnanswered(err) {
		return err
	}

	if len(topics) > 0 {
		fmt.Fprintf(w, "paused: %s\nTheir rows are stored in the dead-letter table until you run: %s resume%s\n",
			strings.Join(topics, ", "), cli.Program(ctx), topicFlags(topics))
	} else {
		fmt.Fprintf(w, "paused: nothing is published until you run: %s resume\n%s\n", cli.Program(ctx), pauseCost(cfg))
		deadLetters, err := describeDeadLetters(ctx, admin, cfg, cli.Program(ctx))
		if err != nil {
			return err
		}
		fmt.Fprint(w, deadLetters)
	}
	fmt.Fprintln(w, withdrawalAdvice)
	noteMissingTopics(ctx, w, cfg.Kafka, topics)

	return f.reportStored(w, err)
}

func (f *flags) setPause(ctx context.Context, admin *deadletter.Admin, pause bool, topics []string) error {
	limit, err := f.WaitLimit(ctx, admin)
	if err != nil {
		return err
	}

	if err := f.storePause(admin, pause, topics); err != nil {
		return err
	}
	if limit == 0 {
		return nil
	}
	return admin.AwaitPause(ctx, limit)
}

func (f *flags) storePause(admin *deadletter.Admin, pause bool, topics []string) error {
	return f.Store(func(ctx context.Context) error { return admin.SetPause(ctx, pause, topics) })
}

// warnOfSlotExpiry warns if the server would invalidate the slot during a long pause. A failed check
// does not prevent the pause.
func warnOfSlotExpiry(ctx context.Context, w io.Writer, cfg config.Config) {
	conn, err := postgres.ConnectAdmin(ctx, cfg.Database.URL)
	if err != nil {
		return
	}
	defer conn.Close(context.WithoutCancel(ctx))

	settings, err := slot.ReadSettings(ctx, conn, cfg.Replication.Slot)
	if err == nil && settings.Expiry() != "" {
		fmt.Fprintf(w, "warning: a paused relay does not stream. %s.\n", settings.Expiry())
	}
}

// pauseCost describes the effect of a pause on the database.
func pauseCost(cfg config.Config) string {
	switch cfg.Relay.Mode {
	case relay.Polling:
		return "Pending rows wait in the outbox table."
	case relay.WAL:
		return "Meanwhile the replication slot retains WAL on the database's disk, and the relay sets no limit: monitor walrelay_slot_retained_bytes."
	}

	return fmt.Sprintf(
		"Meanwhile the replication slot retains WAL, up to REPLICATION_MAX_RETAINED_WAL=%v. "+
			"Beyond that it is dropped, and the rows are published from the table.\n"+
			"The relay keeps the slot, without a limit, if the application deletes rows or the stream waits for standbys.",
		cfg.Replication.MaxRetainedWAL)
}

// reportStored finishes a command whose request has been stored. It succeeds if no relay is
// running, because the next one applies the request.
func (f *flags) reportStored(w io.Writer, err error) error {
	switch {
	case errors.Is(err, deadletter.ErrNoLeader):
		_, err = fmt.Fprintln(w, "No relay publishes this table now. The change applies to the next one that starts.")
	case err == nil && f.Wait == 0:
		_, err = fmt.Fprintln(w, "The relay applies the change within seconds.")
	}
	return err
}

// resumeCheckTimeout keeps a locked outbox from delaying the command for long.
const resumeCheckTimeout = 5 * time.Second

// resumeWarning returns a line if a relay would refuse its first start, or else "". That does not prevent the
// request, because the relay's settings may differ from the command's. Neither does a failed check.
func resumeWarning(ctx context.Context, cfg config.Config) string {
	ctx, done := context.WithTimeout(ctx, resumeCheckTimeout)
	defer done()

	refusal, refused := errors.AsType[*relay.FatalError](relay.Admin(cfg.RelayOptions()).CheckResume(ctx))
	if !refused {
		return ""
	}
	return "warning: a relay with these settings exits instead of publishing: " + printer.Escape(postgres.InlineSQL(refusal.Error())) + "\n"
}

func (f *flags) resume(ctx context.Context, w io.Writer, admin *deadletter.Admin, cfg config.Config, topics []string) error {
	p, err := admin.Pause(ctx)
	if err != nil {
		return err
	}

	if len(topics) == 0 {
		if p.Since.IsZero() {
			fmt.Fprintln(w, "the relay is not paused")
		} else {
			if !admin.HadLeader(ctx) {
				fmt.Fprint(w, resumeWarning(ctx, cfg))
			}

			err = f.setPause(ctx, admin, false, nil)
			if err != nil && !deadletter.IsUnanswered(err) {
				return err
			}

			fmt.Fprintln(w, "resumed")
			err = f.reportStored(w, err)
		}

		if left := slices.Sorted(maps.Keys(p.Topics)); len(left) > 0 {
			fmt.Fprintf(w, "Still paused: %s. To resume: %s resume%s\n", strings.Join(left, ", "), cli.Program(ctx), topicFlags(left))
		}
		return err
	}

	for _, topic := range topics {
		if _, paused := p.Topics[topic]; !paused {
			return fmt.Errorf("topic %s is not paused: see %s pause --status", topic, cli.Program(ctx))
		}
	}

	paused := pausedRows(topics...)
	deadLetters, err := admin.Select(ctx, paused)
	if err != nil {
		return err
	}

	err = f.setPause(ctx, admin, false, topics)
	if err != nil && !deadletter.IsUnanswered(err) {
		return err
	}

	fmt.Fprintf(w, "resumed: %s\n", strings.Join(topics, ", "))
	if err != nil || f.Wait == 0 {
		return f.reportStored(w, err)
	}

	// Select again: more rows of the paused topic may have arrived before the relay resumed it.
	more, err := admin.Select(ctx, paused)
	if err != nil {
		return err
	}

	added := more.Without(deadLetters.Numbers)
	unanswered := f.Await(ctx, admin, deadLetters.Numbers, added)
	if unanswered != nil && !deadletter.IsUnanswered(unanswered) {
		return unanswered
	}

	remaining, err := admin.CountRemaining(ctx, deadLetters.Numbers, added)
	if err != nil {
		return err
	}

	fmt.Fprintf(w, "%s published from the dead-letter table, %d left\n", printer.Count(deadLetters.Len()+added.Len()-remaining, "row"), remaining)
	return unanswered
}

// pausedRows selects the rows that wait in the dead-letter table because their topic is paused.
func pausedRows(topics ...string) deadletter.Filter {
	return deadletter.Filter{Topics: topics, Reasons: []string{string(settle.Paused)}}
}

// printPause implements pause --status.
func printPause(ctx context.Context, w io.Writer, admin *deadletter.Admin, cfg config.Config) error {
	s, err := readPause(ctx, admin)
	if err != nil {
		return err
	}
	if len(s.rows) == 0 {
		_, err := fmt.Fprintln(w, "nothing is paused")
		return err
	}

	if err := printer.Table(w, pauseHeader, s.rows); err != nil {
		return err
	}

	if s.unacknowledged {
		fmt.Fprintln(w, "No relay has applied the last change yet.")
	}
	if !s.wholeRelay {
		return nil
	}

	deadLetters, err := describeDeadLetters(ctx, admin, cfg, cli.Program(ctx))
	fmt.Fprint(w, deadLetters)
	return err
}

const pauseHeader = "PAUSED\tSINCE (UTC)\t\tPENDING ROWS"

// pauseStatus describes what is paused in one table.
type pauseStatus struct {
	rows           []string // with the columns of pauseHeader
	unacknowledged bool
	wholeRelay     bool
}

func readPause(ctx context.Context, admin *deadletter.Admin) (s pauseStatus, err error) {
	p, err := admin.Pause(ctx)
	if err != nil {
		return s, err
	}

	s.unacknowledged = p.Unacknowledged
	add := func(what string, since time.Time, pending string) {
		s.rows = append(s.rows, fmt.Sprintf("%s\t%s\t%s\t%s", what, since.UTC().Format(printer.MinuteLayout), printer.Ago(since, time.Now()), pending))
	}
	s.wholeRelay = !p.Since.IsZero()
	if s.wholeRelay {
		rows, known, err := admin.Unpublished(ctx)
		if err != nil {
			return s, err
		}

		pending := "unknown, because published rows are kept"
		if known {
			pending = fmt.Sprintf("%d, in the outbox", rows)
		}
		add("the relay", p.Since, pending)
	}

	for _, topic := range slices.Sorted(maps.Keys(p.Topics)) {
		rows, err := admin.Select(ctx, pausedRows(topic))
		if err != nil {
			return s, err
		}
		add(printer.Escape(topic), p.Topics[topic], strconv.Itoa(rows.Len()))
	}

	return s, nil
}

func topicFlags(topics []string) string {
	var text strings.Builder
	for _, topic := range topics {
		text.WriteString(" --topic " + printer.ShellWord(topic))
	}
	return text.String()
}
