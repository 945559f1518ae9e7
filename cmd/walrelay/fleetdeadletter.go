package main

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/fleet"
	"walrelay/cmd/walrelay/internal/pipeline"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/replay"
	"walrelay/internal/app/config"
	"walrelay/internal/store/deadletter"
)

// withFleet validates the flags and calls do for the tables of OUTBOX_TABLES.
func (f *deadLetterFlags) withFleet(cmd *cobra.Command, do func(*fleet.Fleet, *replay.Line) error) error {
	f.applyTimes()
	if err := f.check(); err != nil {
		return err
	}
	return withFleet(cmd, withoutKafka(), do)
}

// eachAdmin is fleet.Run with the dead-letter table of each outbox.
func eachAdmin[Result any](
	ctx context.Context, f *deadLetterFlags, all *fleet.Fleet, tables []config.Pipeline,
	do func(*deadletter.Admin) (Result, error), done func(config.Pipeline, Result),
) {
	fleet.Run(ctx, all, tables, func(p config.Pipeline) (result Result, err error) {
		err = f.withAdmin(ctx, p.Config, func(b *deadletter.Admin) (err error) {
			result, err = do(b)
			return err
		})
		return result, err
	}, done)
}

// listFleet lists the dead letters of each table that has some. --limit applies to each table.
func (f *deadLetterFlags) listFleet(cmd *cobra.Command) error {
	type entry struct {
		Pipeline string `json:"pipeline"`
		deadletter.Entry
	}
	ctx, out := cmd.Context(), cmd.OutOrStdout()
	return f.withFleet(cmd, func(all *fleet.Fleet, line *replay.Line) (err error) {
		rows, tables := 0, 0
		eachAdmin(ctx, f, all, all.Tables, func(b *deadletter.Admin) (deadLetterList, error) { return f.list(ctx, b) }, func(p config.Pipeline, l deadLetterList) {
			if len(l.entries) == 0 || err != nil {
				return
			}
			line.Clear()
			if f.json {
				var entries []entry
				for _, e := range l.entries {
					entries = append(entries, entry{p.Name, e})
				}
				err = printer.JSON(out, entries)
				return
			}
			rows, tables = rows+l.summary.Rows, tables+1
			fmt.Fprintf(out, "Pipeline %s\n", printer.Escape(p.Name))
			err = printer.DeadLetters(out, pipeline.Program(p.Name), l.entries, l.summary, f.filter.Empty(), time.Now())
			fmt.Fprintln(out)
		})
		line.Clear()
		if err == nil && !f.json {
			_, err = fmt.Fprintf(out, "%s in %d of %s\n", printer.Count(rows, "dead-lettered row"), tables, printer.Count(all.Succeeded(), "table"))
		}
		return err
	})
}
