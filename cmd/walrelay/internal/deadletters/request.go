package deadletters

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/deadletters/display"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/postgres/deadletter"
	"walrelay/relay"
)

// submit stores a retry or discard request and reports its outcome.
func (f *deadLetterFlags) submit(cmd *cobra.Command, request string) error {
	defer f.WatchInterrupt(cmd)()

	return f.withTable(cmd, func(ctx context.Context, admin *deadletter.Admin, cfg config.Config) error {
		if cfg.Relay.OnPoison == relay.Halt {
			return cli.Usagef("a relay with RELAY_ON_POISON=halt ignores the dead-letter table: run it with RELAY_ON_POISON=dead-letter until the table is empty")
		}

		if !cfg.Relay.UsesDeadLetters() {
			return cli.Usagef("a relay with RELAY_AFTER_PUBLISH=keep ignores the dead-letter table: run it with RELAY_KEEP_DEAD_LETTERS=true")
		}

		selected, err := admin.Select(ctx, f.filter)
		if err != nil {
			return err
		}

		blocked, err := admin.BlockedBy(ctx, selected)
		if err != nil {
			return err
		}

		out := cmd.OutOrStdout()
		switch {
		case f.dryRun && f.json:
			return printer.JSON(out, selected.Groups())
		case f.dryRun && selected.Len() > 0:
			return printGroups(out, request, selected.Groups(), blocked.Len())
		case selected.Len() == 0:
			if !f.json {
				fmt.Fprintln(out, noRowsMessage(f.filter.Empty()))
			}
			return nil
		case request == deadletter.Discard && !f.yes:
			if err := confirm(cmd, selected, blocked.Len()); err != nil {
				return err
			}
		}
		return f.request(ctx, out, admin, request, selected, blocked)
	})
}

// request stores a confirmed request, waits for the relay and prints the outcome.
func (f *deadLetterFlags) request(ctx context.Context, out io.Writer, admin *deadletter.Admin, request string,
	selected deadletter.Selection, blocked deadletter.Numbers) error {
	pause, err := admin.Pause(ctx)
	if err != nil {
		return err
	}

	result := requestResult{
		Program:  cli.Program(ctx),
		Request:  request,
		Paused:   pause.Topics,
		Selected: rowChanges{Count: selected.Len(), Changes: admin.Remaining(ctx, selected.Numbers)},
		Blocked:  rowChanges{Count: blocked.Len(), Changes: admin.Remaining(ctx, blocked)},
	}
	if result.ListsEveryRow(f.json) {
		result.Selected.Changes, err = admin.Watch(ctx, selected.Numbers)
		if err != nil {
			return err
		}
	}

	effective := true
	if request == deadletter.Retry {
		effective, err = admin.Retryable(ctx, selected, pause)
		if err != nil {
			return err
		}
	}

	var unanswered error
	if effective {
		write := func(ctx context.Context) error {
			return admin.Request(ctx, request, selected, f.Progress("storing the request"))
		}
		if err := f.Store(write); err != nil {
			return err
		}

		f.Line.Clear()
		if f.Wait == 0 {
			return result.PrintSubmitted(out, f.json)
		}

		unanswered = f.Await(ctx, admin, selected.Numbers, blocked)
		if unanswered != nil && !deadletter.IsUnanswered(unanswered) {
			return unanswered
		}
	}

	remaining, err := result.Print(out, f.json)
	return errors.Join(err, result.Err(remaining, unanswered))
}

// confirm prompts before a discard. It fails if standard input is not interactive.
func confirm(cmd *cobra.Command, selected deadletter.Selection, blocked int) error {
	preview := func(w io.Writer) error { return printGroups(w, deadletter.Discard, selected.Groups(), blocked) }
	return display.Discard{Count: selected.Len(), Noun: "row", Never: "published", Preview: preview}.Confirm(cmd)
}
