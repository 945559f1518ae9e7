// Package reshard implements walrelay reshard, which changes the number of shards.
package reshard

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/postgres/shard"
	"walrelay/postgres/table"
	"walrelay/relay"
)

func Command() *cobra.Command {
	var count int
	var fromTable bool
	var timeout time.Duration
	cmd := &cobra.Command{
		Use:         "reshard count",
		Short:       "Change the number of shards while writers continue",
		Annotations: cli.ActsOn(cli.ShardableTable),
		Long: `Changes the number of shards of the outbox table, without losing or reordering events.

  1. Start relays with the new RELAY_SHARDS next to the running ones. They wait.
  2. Run this command with the relays' settings. The new relays take over, and the old ones wait.
  3. Stop the old relays.

For streaming, the server needs a free slot for each new shard, and the role must own the table unless
"walrelay migrate up" has created the new publications. If the command is interrupted, run it again.
With the current count, it only drops unused slots and creates or corrects the publications.

If every shard streams, the old shards stream up to a common LSN and the new ones continue from there,
in commit order. That needs running relays with the old count, and is refused during a pause. With a
large backlog, pass a longer --timeout.

If a shard polls, or with --from-table, the new shards start from the pending rows, in row id order.
That is refused with RELAY_AFTER_PUBLISH=keep, or if the application deletes unpublished rows. Check
first that no event waits for a missing topic, or events of other topics can be sent again.`,
		Example: `  walrelay reshard 4
  walrelay reshard 1   # remove the shards, for example before a downgrade`,
		Args: func(_ *cobra.Command, args []string) (err error) {
			if len(args) == 1 {
				count, err = strconv.Atoi(args[0])
			}
			if err != nil || count < 1 || count > shard.MaxCount {
				return cli.Usagef("walrelay reshard takes one argument: the new number of shards, from 1 to %d", shard.MaxCount)
			}
			if timeout <= 0 {
				return cli.Usagef("--timeout must be positive, such as 10m")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg, _, err := config.Load(os.Environ())
			if err != nil {
				return err
			}

			ctx, stop := signal.NotifyContext(cmd.Context(), os.Interrupt, syscall.SIGTERM)
			defer stop()

			ctx, done := context.WithTimeout(ctx, timeout)
			defer done()

			unneeded := append([]string{"ROUTER_SERVICE", "ROUTER_KEY_CONVERTER", "ROUTER_SCHEMA_REGISTRY_URL", "KAFKA_PARTITIONER"}, table.TopicVariables()...)
			if _, err := cli.WarnOfOtherSettings(ctx, cmd.ErrOrStderr(), cfg, "Give the new relays the settings of the old ones.", unneeded...); err != nil {
				return err
			}

			o := cfg.RelayOptions()
			o.Log = cli.NewLogger(config.Log{}, cmd.ErrOrStderr())

			previous, err := relay.Admin(o).Reshard(ctx, count, fromTable)
			if err != nil {
				return err
			}

			verb := "now has"
			if previous == count {
				verb = "already has"
			}

			_, err = fmt.Fprintf(cmd.OutOrStdout(), "table %s %s %s: only relays with RELAY_SHARDS=%d publish it\n",
				cfg.Outbox.Table, verb, printer.Count(count, "shard"), count)
			return err
		},
	}

	cmd.Flags().BoolVar(&fromTable, "from-table", false, "start from the pending rows; needs no running relay and no free slots")
	cmd.Flags().DurationVar(&timeout, "timeout", 5*time.Minute, "cancel the change after this long")
	return cmd
}
