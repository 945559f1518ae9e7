package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync/atomic"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/replay"
	"walrelay/internal/app/config"
	"walrelay/internal/engine/handover"
	"walrelay/internal/engine/setup"
	"walrelay/internal/store/shard"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
)

func slotRecoverCommand() *cobra.Command {
	r := &slotRecovery{}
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
retention has passed. The command then reports why, and requires --undecided.

The Kafka user needs Read, Describe and DescribeConfigs on the topics. A large recovery uses about
300 bytes per event in TMPDIR. With RELAY_SHARDS, it recovers every shard that has a gap.`,
		Example: `  walrelay slot recover
  walrelay slot recover --yes --undecided publish`,
		Args: noArgs,
		RunE: func(*cobra.Command, []string) error {
			if r.undecided != "" && r.undecided != "publish" && r.undecided != "skip" {
				return &usageError{errors.New("--undecided must be publish or skip")}
			}
			return r.run()
		},
	}
	r.cmd.Flags().BoolVar(&r.yes, "yes", false, "do not ask for confirmation")
	r.cmd.Flags().StringVar(&r.undecided, "undecided", "", "the `action` for undecided rows: publish risks duplicates, and skip risks losing events")
	return r.cmd
}

type slotRecovery struct {
	cmd       *cobra.Command
	yes       bool
	undecided string
}

func (r *slotRecovery) run() error {
	cfg, _, err := config.Load(os.Environ())
	if err != nil {
		return err
	}
	o := withSettings(audit.Options{Line: replay.NewLine(r.cmd.ErrOrStderr(), printer.IsTerminal(r.cmd.ErrOrStderr()))}, cfg)
	o.Log, o.Program = newLogger(cfg.Log, o.Line), table.Program(program(r.cmd.Context()))
	limitAuditMemory(1)
	for _, id := range shard.All(cfg.Relay.Shards) {
		o.Shard = id
		name := "table " + cfg.Outbox.Table
		if !id.Whole() {
			name += ", shard " + id.Suffix("")
		}
		listed, err := r.recover(r.cmd.Context(), name, o, cfg.Replication.Failover)
		switch {
		case errors.Is(err, handover.ErrNoGap):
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
	slots.Failover, slots.Log = failover, o.Log
	absent := new(audit.Absent)
	defer func() { absent.Close() }()
	return handover.Recovery{
		Slots: slots,
		Compare: func(ctx context.Context, c handover.Candidates) (handover.Absent, error) {
			found, err := audit.FindAbsent(ctx, o, c)
			if err != nil {
				return handover.Absent{}, err
			}
			absent = found
			return handover.Absent{Missing: followedIDs{&found.Missing, o.Line}, Undecided: followedIDs{&found.Undecided, o.Line}}, nil
		},
		Decide: func(g state.Gap, _ handover.Absent) (bool, error) {
			printAbsent(r.cmd.ErrOrStderr(), name, g, absent)
			return r.undecided == "publish", r.confirm(absent)
		},
	}.Run(ctx)
}

func (r *slotRecovery) confirm(absent *audit.Absent) error {
	switch {
	case absent.Undecided.Len() > 0 && r.undecided == "":
		return errors.New("some rows are undecided, so the gap is not recovered: repeat this command with --undecided publish, " +
			"which may publish events again, or with --undecided skip, which gives up those that the slot does not hold")
	case r.yes:
		return nil
	}
	return confirmSlotChange(r.cmd)
}

func printAbsent(w io.Writer, name string, g state.Gap, a *audit.Absent) {
	fmt.Fprintf(w, "%s has a gap (%s). Of the rows that it may have missed:\n\n", name, g.Cause)
	fmt.Fprintf(w, "%12d  on Kafka\n%12d  missing, and to be published\n%12d  undecided\n", a.Found, a.Missing.Len(), a.Undecided.Len())
	for _, reason := range a.Reasons {
		fmt.Fprintf(w, "%14s%s\n", "", printer.Escape(reason))
	}
	fmt.Fprintln(w, "\nThe application must resend the logical messages of the gap, and the events whose rows it has deleted.")
}

// followedIDs shows the progress of storing a list.
type followedIDs struct {
	*audit.IDList
	line *replay.Line
}

func (f followedIDs) Each(yield func(id string) error) error {
	var done atomic.Int64
	var follower errgroup.Group
	ctx, stop := context.WithCancel(context.Background())
	follower.Go(func() error { f.line.Follow(ctx, f.Len(), done.Load); return nil })
	err := f.IDList.Each(func(id string) error { done.Add(1); return yield(id) })
	stop()
	return errors.Join(err, follower.Wait())
}
