// Package events implements walrelay events, which shows where single events are, and which consumer groups have yet to read them.
package events

import (
	"bytes"
	"context"
	"errors"
	"os"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/progress"
	"walrelay/config"
)

const (
	defaultPeriod = 7 * 24 * time.Hour // Kafka's default retention
	maxLimit      = 1000
)

// Command returns walrelay events.
func Command() *cobra.Command {
	var q audit.Query
	var since cli.TimeFlag
	var asJSON bool
	cmd := &cobra.Command{
		Use:         "events",
		Short:       "Show where the events of a key are, and who has yet to read them",
		Annotations: cli.ActsOn(cli.OneTable),
		Long: `Lists the newest events that match all filters. It shows whether each one is pending, a dead letter or on
Kafka, and which consumer groups of its topic have not committed an offset past its record. It shows no
payload, and changes nothing. Run it with the relay's environment.

The Kafka user needs Read and Describe on the topics. To see consumer groups, it also needs Describe on them.
If Kafka cannot be searched, the command still shows what PostgreSQL knows.

A group that has passed a record may have failed to handle it: run "walrelay inbox list" on that consumer's
database. An event whose row was deleted is listed only if it is a dead letter, with the time when it
became one.

--since defaults to seven days, except with --event-id. The exit code is 1 if no event matches.`,
		Example: `  walrelay events --key 4711
  walrelay events --event-id 0190b5f0-3c1e-7a52-8f7e-2b1d6c9a4e11
  walrelay events --event-type OrderPaid --since 2h --json`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			for _, name := range filterFlags {
				if flag := cmd.Flag(name); flag.Changed && flag.Value.String() == "" {
					return cli.Usagef("--%s is empty", name)
				}
			}
			if q.Limit < 1 || q.Limit > maxLimit {
				return cli.Usagef("--limit must be between 1 and %d", maxLimit)
			}

			q.Since = since.Time
			if since.IsZero() && q.EventID == "" {
				q.Since = time.Now().Add(-defaultPeriod)
				q.SinceIsDefault = true
			}
			return run(cmd, q, asJSON)
		},
	}

	flags := cmd.Flags()
	flags.StringVar(&q.Key, "key", "", "events with this record `key`: the partition key, or else the aggregate id")
	flags.StringVar(&q.AggregateID, "aggregate-id", "", "events of the aggregate with this `id`")
	flags.StringVar(&q.EventID, "event-id", "", "the event with this `id`")
	flags.StringVar(&q.EventType, "event-type", "", "events of this `type`, as written in the table")
	flags.Var(&since, "since", "created since `time`: 2026-01-31T08:00:00Z, 2026-01-31 (UTC) or 2h (ago)")
	flags.IntVar(&q.Limit, "limit", 20, "the most `events` to list")
	flags.BoolVar(&asJSON, "json", false, "print one JSON object")
	flags.SortFlags = false
	cli.RefuseRepeats(cmd, append(filterFlags, "since")...)
	return cmd
}

var filterFlags = []string{"key", "aggregate-id", "event-id", "event-type"}

// result is the output of the command.
type result struct {
	*audit.List
	Events []event `json:"events"`
}

// event adds the consumer groups to an event. Both lists are nil unless it has a record, and the groups could be listed.
type event struct {
	audit.Event
	PassedBy  []string `json:"passed_by,omitzero"`
	NotReadBy []string `json:"not_read_by,omitzero"`
}

func run(cmd *cobra.Command, q audit.Query, asJSON bool) error {
	cfg, warnings, err := config.Load(os.Environ())
	if err != nil {
		return err
	}

	line := progress.NewLine(cmd.ErrOrStderr(), printer.IsTerminal(cmd.ErrOrStderr()))
	o := audit.WithSettings(audit.Options{Line: line, Log: cli.NewLogger(cfg.Log, line)}, cfg)
	for _, w := range warnings {
		o.Log.Warn(w)
	}

	audit.LimitAuditMemory(1)
	ctx, stop := cli.StopOnSignals(cmd.Context(), o.Log, func() {})
	defer stop()

	r, err := find(ctx, o, cfg, q)
	switch {
	case ctx.Err() != nil:
		return errors.New("interrupted: there is no result")
	case err != nil:
		return err
	case asJSON:
		err = printer.IndentedJSON(cmd.OutOrStdout(), r)
	default:
		err = r.print(cmd.OutOrStdout(), q, cli.Program(ctx))
	}

	if len(r.Events) == 0 {
		explainNone(line, r.List, q, cfg.Relay.AfterPublish)
	}
	return errors.Join(err, cli.ExitStatus(len(r.Events) > 0))
}

// find asks its three questions at once, so that an outage of Kafka delays it only once.
func find(ctx context.Context, o audit.Options, cfg config.Config, q audit.Query) (result, error) {
	var warning bytes.Buffer
	var groups groupOffsets
	var groupsErr error
	var background sync.WaitGroup
	background.Go(func() {
		_, _ = cli.WarnOfOtherSettings(ctx, &warning, cfg, "Correct the settings before you replay an event.") // the search fails too
	})
	background.Go(func() { groups, groupsErr = readGroups(ctx, cfg.Kafka) })

	list, err := audit.ListEvents(ctx, o, cfg, q)
	background.Wait()
	_, _ = warning.WriteTo(o.Line)
	if err != nil {
		return result{}, err
	}

	r := result{List: list, Events: []event{}}
	hasRecords := false
	for _, e := range list.Events {
		one := event{Event: e}
		if len(e.Locations) > 0 && groups != nil {
			one.PassedBy, one.NotReadBy = groups.split(e.Locations[0])
		}
		hasRecords = hasRecords || len(e.Locations) > 0
		r.Events = append(r.Events, one)
	}

	if groupsErr != nil && hasRecords {
		r.Limits = append(r.Limits, "Not all consumer groups could be checked: "+groupsErr.Error())
	}
	return r, nil
}
