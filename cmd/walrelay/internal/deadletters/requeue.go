package deadletters

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"walrelay/checkpoint"
	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/requests"
	"walrelay/config"
	"walrelay/postgres/deadletter"
)

func newRequeueCommand() *cobra.Command {
	var session requests.Session
	return &cobra.Command{
		Use:   "requeue",
		Short: "Make the rows of all dead letters pending again, for another publisher",
		Long: `Makes the outbox rows of all dead letters pending again, and deletes the dead letters. Those rows look
published, so your own worker would otherwise skip them. Pause or stop the relay first.

A row that has been deleted is inserted again, which the relay's role may not do: use the DATABASE_URL
of the table's owner. The exit code is 1 if a dead letter remains.

If walrelay is to publish the events, use "walrelay dead-letter retry" instead, which keeps their order.`,
		Example: `  walrelay pause
  walrelay dead-letter requeue`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return session.WithTable(cmd, func(ctx context.Context, admin *deadletter.Admin, cfg config.Config) error {
				if cfg.Relay.AfterPublish == checkpoint.Keep {
					return cli.Usagef("with RELAY_AFTER_PUBLISH=keep the relay marks no rows, so there is nothing to undo: retry or discard the dead letters")
				}

				requeued, err := admin.Requeue(ctx, session.Progress("making the rows pending"))
				session.Line.Clear()
				if err == nil || requeued > 0 {
					fmt.Fprintf(cmd.OutOrStdout(), "made %s pending again\n", printer.Count(requeued, "row"))
				}
				if err != nil {
					return err
				}

				left, err := admin.Count(ctx)
				if err != nil || left == 0 {
					return err
				}
				return fmt.Errorf("%s could not be made pending, because of a requested discard, a missing value, or an id that another row has: see %s dead-letter list",
					printer.Count(left, "dead letter"), cli.Program(ctx))
			})
		},
	}
}
