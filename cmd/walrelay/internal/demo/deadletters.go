package demo

import (
	"context"
	"os"
	"time"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/internal/timing"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/setup"
	"walrelay/relay"
)

// deadLetterPause is the time between queries of the dead-letter table.
const deadLetterPause = 500 * time.Millisecond

// watchDeadLetters shows each new dead letter until ctx ends. The relay does not log those that are
// blocked by another, so they would otherwise look lost.
func watchDeadLetters(ctx context.Context, cfg config.Config, v *view) error {
	o, err := setup.Outbox(cfg.Setup())
	if err != nil {
		return err
	}

	self, err := os.Executable() // "make demo" puts nothing on the PATH
	if err != nil {
		return err
	}

	program := "DATABASE_URL=" + printer.ShellWord(cfg.Database.URL) + " " + printer.ShellWord(self)
	table, err := deadletter.Open(context.WithoutCancel(ctx), *o, cfg.Relay.PoisonScope == relay.KeyScope)
	if err != nil {
		return err
	}

	var last deadletter.Entry
	for failed := false; timing.Sleep(ctx, deadLetterPause) == nil; {
		found, err := table.List(ctx, deadletter.Filter{Since: last.CreatedAt})
		if err != nil && !failed && ctx.Err() == nil { // the user may have locked or dropped the table
			v.failure("dead letters cannot be shown: " + err.Error())
		}

		failed = err != nil
		for _, entry := range found {
			if entry.Sequence > last.Sequence {
				last = entry
				v.deadLetter(entry, program)
			}
		}
	}

	return table.Close(ctx)
}
