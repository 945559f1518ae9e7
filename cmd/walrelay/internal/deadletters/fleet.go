package deadletters

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/fleet"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/progress"
	"walrelay/config"
	"walrelay/postgres/deadletter"
	"walrelay/runner"
)

// withFleet validates the flags and calls do for the tables of OUTBOX_TABLES.
func (f *deadLetterFlags) withFleet(cmd *cobra.Command, do func(*fleet.Fleet, *progress.Line) error) error {
	f.applyTimes()
	f.defaultWait = !cmd.Flags().Changed("wait")
	if err := f.check(); err != nil {
		return err
	}
	return cli.WithFleet(cmd, cli.WithoutKafka(), do)
}

// eachAdmin is fleet.Run with the dead-letter table of each outbox.
func eachAdmin[Result any](
	ctx context.Context, f *deadLetterFlags, all *fleet.Fleet, tables []config.Pipeline,
	do func(*deadletter.Admin) (Result, error), done func(config.Pipeline, Result),
) {
	fleet.Run(ctx, all, tables, func(p config.Pipeline) (result Result, err error) {
		err = f.withAdmin(ctx, p.Config, func(admin *deadletter.Admin) (err error) {
			result, err = do(admin)
			return err
		})
		return result, err
	}, done)
}

// listFleet lists the dead letters of each table that has some. --limit applies to each table.
func (f *deadLetterFlags) listFleet(cmd *cobra.Command) error {
	ctx := cmd.Context()
	out := cmd.OutOrStdout()
	return f.withFleet(cmd, func(all *fleet.Fleet, line *progress.Line) (err error) {
		lists := make(map[string]deadLetterList)
		list := func(admin *deadletter.Admin) (deadLetterList, error) { return f.list(ctx, admin) }
		eachAdmin(ctx, f, all, all.Tables, list, func(p config.Pipeline, l deadLetterList) { lists[p.Name] = l })
		line.Clear()

		rows := 0
		tables := 0
		for _, p := range all.Tables {
			l := lists[p.Name]
			if l.deadLetters.Len() == 0 {
				continue
			}

			if err := f.printTableList(ctx, out, p, l); err != nil {
				all.Fail(p, err)
				continue
			}

			rows += l.summary.Rows
			tables++
		}

		if !f.json {
			_, err = fmt.Fprintf(out, "%s in %d of %s\n", printer.Count(rows, "dead-lettered row"), tables, printer.Count(all.Succeeded(), "table"))
		}
		return err
	})
}

func (f *deadLetterFlags) printTableList(ctx context.Context, w io.Writer, p config.Pipeline, l deadLetterList) error {
	return f.withAdmin(ctx, p.Config, func(admin *deadletter.Admin) error {
		if !f.json {
			fmt.Fprintf(w, "Pipeline %s\n", printer.Escape(p.Name))
			defer fmt.Fprintln(w)
		}
		return f.printList(ctx, w, admin, l, runner.Program(p.Name), p.Name)
	})
}
