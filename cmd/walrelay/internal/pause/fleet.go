package pause

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/fleet"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/progress"
	"walrelay/cmd/walrelay/internal/requests"
	"walrelay/config"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/state"
	"walrelay/relay"
)

// pauseFleet stores the request of every table before it waits for any relay.
func (f *flags) pauseFleet(cmd *cobra.Command, topics []string) error {
	ctx := cmd.Context()
	out := cmd.OutOrStdout()
	return f.WithFleet(cmd, func(all *fleet.Fleet, line *progress.Line) error {
		if err := checkTopicPause(all.Template.Config, topics); err != nil {
			return err
		}

		// A streamed table has the settings that determine the cost of a pause.
		cfg := all.Tables[max(0, slices.IndexFunc(all.Tables, func(p config.Pipeline) bool { return p.Config.Relay.Mode != relay.Polling }))].Config
		if len(topics) == 0 && cfg.Relay.Mode != relay.Polling {
			warnOfSlotExpiry(ctx, out, cfg)
		}

		var stored []config.Pipeline
		var already []string
		requests.EachAdmin(ctx, &f.Session, all, all.Tables, func(admin *deadletter.Admin, _ config.Pipeline) (state.Pause, error) {
			before, err := admin.Pause(ctx)
			if err != nil {
				return before, err
			}
			return before, f.storePause(admin, true, topics)
		}, func(p config.Pipeline, before state.Pause) {
			stored = append(stored, p)
			if isPaused(before, topics) {
				already = append(already, p.Name)
			}
		})

		_, note, err := f.awaitFleet(ctx, all, stored)
		line.Clear()
		if err != nil {
			return err
		}
		if len(stored) == 0 {
			return nil
		}

		if len(topics) > 0 {
			fmt.Fprintf(out, "paused in %s: %s\nTheir rows are stored in the dead-letter tables until you run: %s resume%s\n",
				printer.Count(all.Succeeded(), "table"), strings.Join(topics, ", "), cli.Program(ctx), topicFlags(topics))
		} else {
			fmt.Fprintf(out, "paused %s until you run: %s resume\n%s\n", printer.Count(all.Succeeded(), "table"), cli.Program(ctx), pauseCost(cfg))
			f.printFleetDeadLetters(ctx, out, all, stored)
		}
		fmt.Fprintln(out, withdrawalAdvice)

		if len(already) > 0 {
			fmt.Fprintf(out, "Already paused, and also resumed by that command: %s\n", fleet.Names(already))
		}

		_, err = fmt.Fprintf(out, "Tables that are created later are not paused.\n%s", note)
		noteMissingTopics(ctx, out, cfg.Kafka, topics)
		return err
	})
}

// resumeFleet resumes the tables that are paused, or the topics wherever they are paused.
func (f *flags) resumeFleet(cmd *cobra.Command, topics []string) error {
	ctx := cmd.Context()
	out := cmd.OutOrStdout()
	return f.WithFleet(cmd, func(all *fleet.Fleet, line *progress.Line) error {
		type found struct {
			state.Pause
			firstStart bool // the relay is resumed before it has published the table
		}

		var stored, firstStarts []config.Pipeline
		pausedTopics := make(map[string]time.Time)
		requests.EachAdmin(ctx, &f.Session, all, all.Tables, func(admin *deadletter.Admin, _ config.Pipeline) (before found, err error) {
			before.Pause, err = admin.Pause(ctx)
			if err != nil {
				return before, err
			}
			if !isPaused(before.Pause, topics) {
				return before, nil
			}
			before.firstStart = len(topics) == 0 && !admin.HadLeader(ctx)
			return before, f.storePause(admin, false, topics)
		}, func(p config.Pipeline, before found) {
			maps.Copy(pausedTopics, before.Topics)
			if isPaused(before.Pause, topics) {
				stored = append(stored, p)
			}
			if before.firstStart {
				firstStarts = append(firstStarts, p)
			}
		})

		// A relay that has refused a table meanwhile has left it as it was, so the check still applies.
		check := func(p config.Pipeline) (string, error) { return resumeWarning(ctx, p.Config), nil }
		fleet.Run(ctx, all, firstStarts, check, func(_ config.Pipeline, warning string) {
			line.Clear()
			fmt.Fprint(out, warning)
		})

		notPaused := all.Succeeded() - len(stored)
		applied, note, err := f.awaitFleet(ctx, all, stored)
		if err != nil {
			return err
		}
		if len(topics) > 0 && len(applied) > 0 {
			f.Line = line
			note += fmt.Sprintf("%s left in the dead-letter tables\n", printer.Count(f.awaitPausedRows(ctx, all, applied, topics), "row"))
		}

		line.Clear()
		fmt.Fprintf(out, "resumed %s, %d not paused\n%s", printer.Count(all.Succeeded()-notPaused, "table"), notPaused, note)
		if len(topics) == 0 && len(pausedTopics) > 0 {
			fmt.Fprintf(out, "Still paused: %s. See: %s pause --status\n", fleet.Names(slices.Sorted(maps.Keys(pausedTopics))), cli.Program(ctx))
		}

		for _, topic := range topics {
			if _, paused := pausedTopics[topic]; !paused && all.Err() == nil {
				return fmt.Errorf("topic %s is not paused in any table: see %s pause --status", topic, cli.Program(ctx))
			}
		}
		return nil
	})
}

// isPaused reports whether any of the topics is paused, or the whole relay if topics is empty.
func isPaused(p state.Pause, topics []string) bool {
	if len(topics) == 0 {
		return !p.Since.IsZero()
	}
	return slices.ContainsFunc(topics, func(topic string) bool { return !p.Topics[topic].IsZero() })
}

// awaitFleet is reportStored for many tables. note has complete lines about requests that are applied later.
func (f *flags) awaitFleet(ctx context.Context, all *fleet.Fleet, stored []config.Pipeline) (applied []config.Pipeline, note string, err error) {
	if len(stored) == 0 {
		return nil, "", nil
	}
	if f.Wait == 0 {
		return nil, "The relay applies the change within seconds.\n", nil
	}

	applied, withoutRelay, err := all.AwaitPause(ctx, stored, f.Wait)
	if len(withoutRelay) > 0 {
		note = fmt.Sprintf("No relay publishes %s now. The change applies to the next one that starts.\n", fleet.Names(withoutRelay))
	}
	return applied, note, err
}

// awaitPausedRows waits until the rows of the resumed topics are published, and returns how many remain.
// The relay publishes them for all tables meanwhile, so the tables share an explicit time limit.
func (f *flags) awaitPausedRows(ctx context.Context, all *fleet.Fleet, tables []config.Pipeline, topics []string) (left int) {
	deadline := time.Now().Add(f.Wait)
	requests.EachAdmin(ctx, &f.Session, all, tables, func(admin *deadletter.Admin, _ config.Pipeline) (int, error) {
		rows, err := admin.Select(ctx, pausedRows(topics...))
		if err != nil {
			return 0, err
		}

		own := *f
		if !f.WaitIsDefault {
			own.Wait = time.Until(deadline)
		}

		if err := own.Await(ctx, admin, rows.Numbers); err != nil {
			return 0, err
		}
		return admin.CountRemaining(ctx, rows.Numbers)
	}, func(_ config.Pipeline, remaining int) { left += remaining })
	return left
}

// printFleetPause implements pause --status.
func (f *flags) printFleetPause(cmd *cobra.Command) error {
	ctx := cmd.Context()
	out := cmd.OutOrStdout()
	return f.WithFleet(cmd, func(all *fleet.Fleet, line *progress.Line) error {
		var rows, unacknowledged []string
		paused := 0
		requests.EachAdmin(ctx, &f.Session, all, all.Tables, func(admin *deadletter.Admin, _ config.Pipeline) (pauseStatus, error) {
			return readPause(ctx, admin)
		}, func(p config.Pipeline, s pauseStatus) {
			for _, row := range s.rows {
				rows = append(rows, printer.Escape(p.Name)+"\t"+row)
			}
			paused += min(1, len(s.rows))
			if s.unacknowledged {
				unacknowledged = append(unacknowledged, p.Name)
			}
		})

		line.Clear()
		if err := printer.Table(out, "PIPELINE\t"+pauseHeader, rows); err != nil {
			return err
		}

		fmt.Fprintf(out, "%d of %s paused, entirely or for some topics\n", paused, printer.Count(all.Succeeded(), "table"))
		if len(unacknowledged) > 0 {
			fmt.Fprintf(out, "No relay has applied the last change yet: %s\n", fleet.Names(unacknowledged))
		}
		return nil
	})
}
