package slots

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync/atomic"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/progress"
	"walrelay/config"
	"walrelay/postgres/setup"
	"walrelay/postgres/shard"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/replication/slotlifecycle"
)

func newRecoverCommand() *cobra.Command {
	r := &slotRecovery{}
	var undecided []string
	r.cmd = &cobra.Command{
		Use:   "recover",
		Short: "Find the rows that a gap has missed with RELAY_AFTER_PUBLISH=keep",
		Long: `Repairs a gap, such as a lost slot, with RELAY_AFTER_PUBLISH=keep. Stop the relays and run it with
their environment. The application can keep writing.

It creates the slot if there is none, searches Kafka for the rows that the gap may have missed, and
stores the ids of those that it does not find. The next relay publishes them before it streams again,
but after any newer events that are already on Kafka. The command changes neither the outbox table
nor Kafka. If it is interrupted, run it again.

A row is undecided if it is not on Kafka but may have been published, for example because the topic's
retention has passed. The command then reports such rows in groups, and requires --undecided. An
action applies to one group, as in expired=skip, or to all groups that are not named. The groups are
old, expired, compacted, changed and unsent.

The Kafka user needs Read, Describe and DescribeConfigs on the topics. A large recovery uses about
300 bytes per event in TMPDIR. With RELAY_SHARDS, it recovers every shard that has a gap.

An undecided row belongs to the first of these groups that applies:

  - old: its xmin is unusable, and its created_at is over five minutes before the horizon. Skip it,
    unless transactions run for that long or the application backdates its rows.
  - expired: retention may have deleted the record. Skip it if the row is older than the gap.
  - compacted: its key may have a later record, by integer id, created_at or xmin. Skip it, because it
    would replace that record.
  - changed: Kafka has its event id with other contents. Publish it after a failover, which can reuse
    ids.
  - unsent: it never reached the topic, but nothing shows its age. Publish it, unless the relay has
    skipped the existing rows at its first start.

The horizon is the last moment up to which every row is known to be published. xmin is unusable after
pg_upgrade or another move, a restore, or a rewrite of the table. The missed rows are then undecided
too if there is no created_at, and so they are if the gap arose before a horizon was stored. skip still
publishes the rows that the slot holds.

With row-level security, the role needs BYPASSRLS. The command reads the topics from the oldest
created_at of the rows, and meanwhile holds a snapshot, which delays vacuum. Recovered rows can
overtake logical messages that wait in the new slot.`,
		Example: `  walrelay slot recover
  walrelay slot recover --yes --undecided publish
  walrelay slot recover --undecided expired=skip,unsent=publish`,
		Args: cli.NoArgs,
		RunE: func(*cobra.Command, []string) (err error) {
			r.actions, err = audit.ParseUndecided(undecided)
			if err != nil {
				return &cli.UsageError{Err: err}
			}
			return r.run()
		},
	}

	r.cmd.Flags().BoolVar(&r.yes, "yes", false, "do not ask for confirmation")
	r.cmd.Flags().StringSliceVar(&undecided, "undecided", nil, "the `[group=]action`: publish risks duplicates, and skip risks losing events")
	return r.cmd
}

type slotRecovery struct {
	cmd     *cobra.Command
	yes     bool
	actions audit.UndecidedActions
}

func (r *slotRecovery) run() error {
	cfg, _, err := config.Load(os.Environ())
	if err != nil {
		return err
	}

	o := audit.WithSettings(audit.Options{Line: progress.NewLine(r.cmd.ErrOrStderr(), printer.IsTerminal(r.cmd.ErrOrStderr()))}, cfg)
	o.Log = cli.NewLogger(cfg.Log, o.Line)
	o.Program = table.Program(cli.Program(r.cmd.Context()))
	audit.LimitAuditMemory(1)

	const advice = "Unless that is intended, use the relay's environment, or published rows are taken for missing ones."
	if _, err := cli.WarnOfOtherSettings(r.cmd.Context(), o.Line, cfg, advice); err != nil {
		return err
	}

	for _, id := range shard.All(cfg.Relay.Shards) {
		o.Shard = id
		name := "table " + cfg.Outbox.Table
		if !id.Whole() {
			name += ", shard " + id.Suffix("")
		}

		listed, err := r.recover(r.cmd.Context(), name, o, cfg.Replication.Failover)
		switch {
		case errors.Is(err, slotlifecycle.ErrNoGap):
			fmt.Fprintf(r.cmd.OutOrStdout(), "%s: %v\n", name, err)
		case err != nil:
			return err
		default:
			fmt.Fprintf(r.cmd.OutOrStdout(), "%s is recovered: start the relay, which publishes %s first\n", name, printer.Count(int(listed), "row"))
		}
	}

	return nil
}

// recover recovers the table or shard that o describes.
func (r *slotRecovery) recover(ctx context.Context, name string, o audit.Options, failover bool) (listed int64, err error) {
	source, _, err := setup.Routed(o.Settings)
	if err != nil {
		return 0, err
	}

	slots := setup.Slots(source)
	slots.Failover = failover
	slots.Log = o.Log

	absent := new(audit.Absent)
	defer func() { absent.Close() }()

	return slotlifecycle.Recovery{
		Slots: slots,
		Compare: func(ctx context.Context, c slotlifecycle.Candidates) error {
			found, err := audit.FindAbsent(ctx, o, c)
			if err == nil {
				absent = found
			}
			return err
		},
		Decide: func(g state.Gap) (slotlifecycle.Decision, error) {
			audit.PrintAbsent(r.cmd.ErrOrStderr(), name, g, absent, r.actions)
			return r.decide(absent, o.Line)
		},
	}.Run(ctx)
}

func (r *slotRecovery) decide(absent *audit.Absent, line *progress.Line) (d slotlifecycle.Decision, err error) {
	d.Publish = []slotlifecycle.IDs{followedIDs{&absent.Missing, line}}
	var open []string
	for _, group := range audit.Groups() {
		switch ids := (followedIDs{&absent.Undecided[group].IDList, line}); {
		case ids.Len() == 0:
		case r.actions[group] == audit.PublishUndecided:
			d.Publish = append(d.Publish, ids)
		case r.actions[group] == audit.SkipUndecided:
			d.Skip = append(d.Skip, ids)
		default:
			open = append(open, group.String()+"=ACTION")
		}
	}

	switch {
	case len(open) > 0:
		return d, fmt.Errorf("some rows are undecided, so the gap is not recovered: repeat this command, and add --undecided %s, "+
			"where ACTION is publish, which may publish events again, or skip, which gives up those that the slot does not hold; "+
			"--undecided publish and --undecided skip decide for all groups", strings.Join(open, ","))
	case r.yes:
		return d, nil
	}

	return d, cli.Confirm(r.cmd)
}

// followedIDs shows the progress of storing a list.
type followedIDs struct {
	*audit.IDList
	line *progress.Line
}

func (f followedIDs) Each(yield func(id string) error) error {
	var done atomic.Int64
	defer f.line.Follow(f.Len(), done.Load)()

	return f.IDList.Each(func(id string) error { done.Add(1); return yield(id) })
}
