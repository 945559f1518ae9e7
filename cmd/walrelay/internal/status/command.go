// Package status implements walrelay status, which prints the report of a running relay or of PostgreSQL.
package status

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/client"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/relay"
	"walrelay/relay/monitor"
	"walrelay/runner/status"
	"walrelay/runner/supervisor"
)

// peekConcurrency bounds the connections of walrelay status.
const peekConcurrency = 8

// peekAll reads the status of the selected pipelines from PostgreSQL. It fails only if none answers.
func peekAll(ctx context.Context, view status.View, version string) (status.Report, error) {
	all, _, err := config.LoadAll(os.Environ(), "KAFKA_BROKERS")
	if err != nil {
		return status.Report{}, err
	}

	name := cli.SelectedPipeline(ctx)
	resolved := supervisor.Resolve(ctx, all, name)
	relays := config.Relays(resolved.Pipelines)
	if len(relays) == 1 && relays[0].Name == name {
		return peek(ctx, relays[0], version)
	}
	if len(relays) == 0 && len(resolved.Errors) == 0 {
		return status.Report{}, cli.NoTableError(name)
	}

	reports := make([]status.Report, len(relays))
	errs := make([]error, len(relays))
	var group errgroup.Group
	group.SetLimit(peekConcurrency)

	for i, p := range relays {
		group.Go(func() (err error) {
			reports[i], err = peek(ctx, p, version)
			if err != nil {
				errs[i] = p.Wrap(err)
			}
			return nil
		})
	}

	_ = group.Wait() // errs has the results
	if !slices.Contains(errs, nil) {
		return status.Report{}, errors.Join(append(errs, resolved.Errors...)...)
	}

	if err := errors.Join(append(resolved.Errors, resolved.Problems...)...); err != nil {
		reports = append(reports, status.Report{Pipeline: "OUTBOX_TABLES", Status: relay.Status{Reason: err.Error()}})
	}

	return status.NewOverview(reports[0].ProcessInfo, reports, view, time.Now()), nil
}

// watchInterval is the refresh interval of --watch.
const watchInterval = 2 * time.Second

// overviewLimit is the number of pipelines that the text form lists without --all.
const overviewLimit = 40

func Command(version string) *cobra.Command {
	var watch, asJSON, all bool
	var view status.View
	cmd := &cobra.Command{
		Use:         "status",
		Short:       "Show readiness, backlog, slot lag and suggested actions",
		Annotations: cli.ActsOn(cli.RunningRelay),
		Long: `Shows the status of the relay on HTTP_ADDR. If none answers, or it serves a different table or
database than OUTBOX_TABLE and DATABASE_URL specify, the command queries PostgreSQL for the backlog,
dead letters, pauses, leadership and the replication slot.

With several pipelines, it counts them by state and lists the first 40, one per line, with problems
first. On a terminal, long lines are shortened; --pipeline shows one pipeline in full.

It is read-only. Exit code 1 means that neither source was available. For an exit code that reflects
readiness, use "walrelay healthcheck --ready".`,
		Example: `  walrelay status
  walrelay status --watch
  walrelay status --filter "no leader"
  walrelay status --json | jq .pending`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, stop := signal.NotifyContext(cmd.Context(), os.Interrupt, syscall.SIGTERM)
			defer stop()

			switch {
			case asJSON: // scripts get every matching pipeline
			case all:
				view.Limit = math.MaxInt32 // unlike 0, this still puts problems first
			default:
				view.Limit = overviewLimit
			}

			for {
				s, note, err := loadStatus(ctx, view, version)
				var text strings.Builder
				switch {
				case ctx.Err() != nil:
					return nil
				case err != nil && !watch:
					return err
				case err != nil:
					fmt.Fprintln(&text, err)
				case asJSON && watch:
					_ = printer.JSON(&text, []any{s.Body()}) // cannot fail: plain data, written to memory
				case asJSON:
					_ = printer.IndentedJSON(&text, s.Body())
				case s.Pipelines != nil:
					printOverview(&text, s, note, printer.Columns(cmd.OutOrStdout()), s.Clock())
				default:
					printReport(&text, s, note, s.Clock())
				}

				if watch && !asJSON {
					_, _ = io.WriteString(cmd.Root().OutOrStdout(), "\x1b[H\x1b[2J") // clear the screen, bypassing escapeOutput
				}

				if _, err := io.WriteString(cmd.OutOrStdout(), text.String()); err != nil {
					return err
				}
				if !watch || timing.Sleep(ctx, watchInterval) != nil {
					return nil
				}
			}
		},
	}

	cmd.Flags().BoolVar(&watch, "watch", false, "refresh every two seconds until Ctrl-C")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print the contents of /status.json; with --watch, one line per refresh")
	cmd.Flags().StringVar(&view.Filter, "filter", "", "list only pipelines with this `text` in their name, database, table, state or problem")
	cmd.Flags().BoolVar(&all, "all", false, "list every pipeline, not only the first 40")
	return cmd
}

// loadStatus queries the relay and falls back to PostgreSQL. note explains a fallback.
func loadStatus(ctx context.Context, view status.View, version string) (s status.Report, note string, err error) {
	c, err := client.Load()
	if err != nil {
		return s, "", err
	}

	s, err = c.Status(ctx, view)
	if servers := client.OtherServers(s); err == nil && len(servers) > 0 {
		s.ToDo = append(s.ToDo, monitor.ToDo{
			Text:    fmt.Sprintf("This relay connects to %s, but your environment specifies %s", strings.Join(s.Servers, ", "), strings.Join(servers, ", ")),
			Command: "if these are different servers, set HTTP_ADDR to the other relay's address",
		})
	}
	if err == nil || ctx.Err() != nil {
		return s, "", err
	}

	note = fmt.Sprintf("No relay answers on %s. Status from PostgreSQL:", c.Addr)
	if c.Addr == config.HTTPOff {
		note = "HTTP_ADDR is off. Status from PostgreSQL:"
	}

	_, wrong := errors.AsType[*client.WrongRelayError](err)
	if wrong {
		note = fmt.Sprintf("Warning: %v. Status from PostgreSQL:", err)
	}

	fetchErr := err
	s, err = peekAll(ctx, view, version)
	if problems, invalid := errors.AsType[config.Problems](err); invalid {
		// The problems are only text: a wrapped configuration error would change the exit code from 1 to 2.
		return s, "", fmt.Errorf("%w\ncannot query PostgreSQL instead:\n  %s", fetchErr, strings.Join(explainSettings(problems), "\n  "))
	}

	if wrong {
		s.Reason = fetchErr.Error()
		if err != nil {
			err = errors.Join(fetchErr, err)
		}
	}

	return s, note, err
}

// explainSettings returns the lines that say why the environment does not lead to PostgreSQL.
func explainSettings(problems config.Problems) (lines []string) {
	if errors.Is(problems, config.ErrNotSet) && len(config.PipelineNames(os.Environ())) == 0 {
		return []string{"DATABASE_URL is not set", "load the relay's environment file, as in: set -a; . ./walrelay.env; set +a"}
	}

	for _, p := range problems {
		lines = append(lines, p.Error())
	}
	return lines
}

// peek reads the status of one outbox from PostgreSQL.
func peek(ctx context.Context, of config.Pipeline, version string) (s status.Report, err error) {
	ctx, done := context.WithTimeout(ctx, postgres.AdminConnectTimeout+time.Minute)
	defer done()

	s = status.NewReport(of)
	s.Version = version
	peeked, err := relay.Admin(of.RelayOptions()).Peek(ctx)
	if err != nil {
		peeked.Reason = err.Error()
	}

	s.Status = supervisor.Annotate(of, peeked)
	s.Classify(time.Now())
	return s, err
}
