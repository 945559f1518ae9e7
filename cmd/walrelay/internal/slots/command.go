// Package slots implements walrelay slot, which lists and changes replication slots.
package slots

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/jackc/pglogrepl"
	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/postgres"
	"walrelay/postgres/setup"
	"walrelay/postgres/shard"
	"walrelay/postgres/slot"
)

func Command() *cobra.Command {
	return cli.CommandGroup(&cobra.Command{
		Use:         "slot",
		Short:       "Replication slots: list, create, drop, advance, recover",
		Annotations: cli.ActsOn(cli.OneTable),
		Long: `Lists the server's replication slots, and creates, drops or advances the relay's slot
(REPLICATION_SLOT). The relay normally creates its slot itself.

Each change prints its consequences and asks for confirmation. Use --yes to skip the prompt; it is
required if standard input is not a terminal.`,
		Example: `  walrelay slot list
  walrelay slot recover             # repair a gap with RELAY_AFTER_PUBLISH=keep
  walrelay slot drop                # release the WAL retained for a decommissioned relay
  walrelay slot drop old_debezium   # drop another program's slot`,
	}, newListCommand(), newCreateCommand(), newDropCommand(), newAdvanceCommand(), newRecoverCommand())
}

func newCreateCommand() *cobra.Command {
	return slotChange(&cobra.Command{
		Use:     "create",
		Short:   "Create the relay's slot (REPLICATION_SLOT)",
		Long:    `Creates the relay's slot (REPLICATION_SLOT), which the relay otherwise does when it first starts.`,
		Example: `  walrelay slot create`,
		Args:    cli.NoArgs,
	}, func(ctx context.Context, planner *slot.Planner, _ []string) (slot.Plan, error) {
		return planner.Create(ctx)
	})
}

func newDropCommand() *cobra.Command {
	return slotChange(&cobra.Command{
		Use:   "drop [slot]",
		Short: "Drop the relay's slot, or the named slot",
		Long: `Drops the relay's slot, so that PostgreSQL frees the WAL that it retains. Stop the relays first: a
running relay creates the slot again, or exits. The command asks for confirmation.

With the default settings, no event is lost: the next relay publishes the pending rows from the table.
With RELAY_AFTER_PUBLISH=keep, you must run "walrelay slot recover" before you start it. Unpublished
events are lost if they are logical messages, or if the application has deleted their rows. If you
name another program's slot, that program loses the changes that it has not read.

The exit code is 1 if the slot does not exist. A relay that has only polled has none.`,
		Example: `  walrelay slot drop
  walrelay slot drop old_debezium --yes`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 1 {
				return cli.Usagef("walrelay slot drop takes one slot at a time")
			}
			return nil
		},
	}, func(ctx context.Context, planner *slot.Planner, args []string) (slot.Plan, error) {
		if len(args) == 1 {
			return planner.Drop(ctx, args[0])
		}
		return planner.DropOwn(ctx)
	})
}

func newAdvanceCommand() *cobra.Command {
	var to string
	cmd := &cobra.Command{
		Use:   "advance",
		Short: "Advance the relay's slot to the current LSN, or to --to",
		Long: `Advances the relay's slot. Transactions committed before the new LSN are no longer streamed.
Use it to skip WAL that PostgreSQL cannot decode. The slot must be inactive.`,
		Example: `  walrelay slot advance
  walrelay slot advance --to 1/6B374D848`,
		Args: cli.NoArgs,
	}

	cmd.Flags().StringVar(&to, "to", "", "target LSN, such as 16/B374D848 (default: the current LSN)")
	return slotChange(cmd, func(ctx context.Context, planner *slot.Planner, _ []string) (slot.Plan, error) {
		var lsn pglogrepl.LSN
		if to != "" {
			var err error
			lsn, err = pglogrepl.ParseLSN(strings.TrimSpace(to))
			if err != nil || lsn == 0 {
				return slot.Plan{}, cli.Usagef("--to: %q is not a valid LSN: use the form 16/B374D848", to)
			}
		}
		return planner.Advance(ctx, lsn)
	})
}

// slotChange makes cmd print the consequences of its plan and ask for confirmation before applying
// it.
func slotChange(cmd *cobra.Command, plan func(context.Context, *slot.Planner, []string) (slot.Plan, error)) *cobra.Command {
	var yes bool
	number := cmd.Flags().Int("shard", 0, "with RELAY_SHARDS, act on the slot of the shard with this `number`")
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return withSlots(cmd.Context(), func(ctx context.Context, own []*slot.Planner) error {
			planner, err := selectSlot(own, *number, args)
			if err != nil {
				return err
			}

			planner.Log = cli.NewLogger(config.Log{}, cmd.ErrOrStderr())
			p, err := plan(ctx, planner, args)
			if err != nil {
				return err
			}

			out := cmd.ErrOrStderr()
			fmt.Fprintln(out, printer.Fold(out, p.Title, 0, 0))
			for _, cost := range p.Consequences {
				fmt.Fprintln(out, "- "+printer.Fold(out, cli.WithHints(cmd, cost), 2, 2))
			}

			if !yes {
				if err := cli.Confirm(cmd); err != nil {
					return err
				}
			}

			if err := p.Do(ctx); err != nil {
				return err
			}

			_, err = fmt.Fprintln(cmd.OutOrStdout(), p.Done)
			return err
		})
	}
	return cmd
}

// withSlots connects to PostgreSQL with the relay's settings. It needs no Kafka settings. do
// receives a planner for each shard.
func withSlots(ctx context.Context, do func(context.Context, []*slot.Planner) error) (err error) {
	cfg, _, err := config.Load(os.Environ(), "KAFKA_BROKERS")
	if err != nil {
		return err
	}

	whole, err := setup.Outbox(cfg.Setup())
	if err != nil {
		return err
	}

	conn, err := postgres.Connect(ctx, whole.Database, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, conn.Close(context.WithoutCancel(ctx))) }()

	var own []*slot.Planner
	for _, id := range shard.All(cfg.Relay.Shards) {
		part := setup.Slots(whole).ForShard(id).Outbox
		server, err := part.Describe(ctx, conn)
		if err != nil {
			return err
		}

		own = append(own, &slot.Planner{
			Conn:     conn,
			Outbox:   *part,
			Info:     server,
			Slot:     part.Names.Slot(),
			Failover: cfg.Replication.Failover,
			Sweep:    cfg.Relay.SweepInterval,
			RowLimit: cfg.Kafka.RowLimit(),
		})
	}

	return do(ctx, own)
}

// selectSlot returns the planner for --shard, or for the slot that args names.
func selectSlot(own []*slot.Planner, number int, args []string) (*slot.Planner, error) {
	switch {
	case number >= 1 && number <= len(own):
		return own[number-1], nil
	case number != 0 || len(own) > 1 && len(args) == 0:
		return nil, cli.Usagef("RELAY_SHARDS is %[1]d, and each shard has a slot: select one with --shard, from 1 to %[1]d", len(own))
	}
	return own[max(0, slices.IndexFunc(own, func(planner *slot.Planner) bool { return slices.Contains(args, planner.Slot) }))], nil
}
