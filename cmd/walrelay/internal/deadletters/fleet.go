package deadletters

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/fleet"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/progress"
	"walrelay/cmd/walrelay/internal/requests"
	"walrelay/config"
	"walrelay/postgres/deadletter"
	"walrelay/runner/supervisor"
)

// listFleet lists the dead letters of each table that has some. --limit applies to each table.
func (f *deadLetterFlags) listFleet(cmd *cobra.Command) error {
	ctx := cmd.Context()
	out := cmd.OutOrStdout()
	if err := f.apply(); err != nil {
		return err
	}

	return f.WithFleet(cmd, func(all *fleet.Fleet, line *progress.Line) (err error) {
		lists := make(map[string]deadLetterList)
		list := func(admin *deadletter.Admin, _ config.Pipeline) (deadLetterList, error) { return f.list(ctx, admin) }
		requests.EachAdmin(ctx, &f.Session, all, all.Tables, list, func(p config.Pipeline, l deadLetterList) { lists[p.Name] = l })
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
			_, err = fmt.Fprintf(out, "%s in %d of %s\n", printer.Count(rows, "dead letter"), tables, printer.Count(all.Succeeded(), "table"))
		}
		return err
	})
}

func (f *deadLetterFlags) printTableList(ctx context.Context, w io.Writer, p config.Pipeline, l deadLetterList) error {
	return f.WithAdmin(ctx, p.Config, func(admin *deadletter.Admin) error {
		if !f.json {
			fmt.Fprintf(w, "Pipeline %s\n", printer.Escape(p.Name))
			defer fmt.Fprintln(w)
		}
		return f.printList(ctx, w, admin, l, supervisor.Program(p.Name), p.Name)
	})
}
