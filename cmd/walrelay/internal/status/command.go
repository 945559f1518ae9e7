package status

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/relay"
	"walrelay/relay/monitor"
	"walrelay/runner"
)

// peekConcurrency bounds the connections of walrelay status.
const peekConcurrency = 8

// peekAll reads the status of the selected pipelines from PostgreSQL. It fails only if none answers.
func peekAll(ctx context.Context, view View) (Report, error) {
	all, _, err := config.LoadAll(os.Environ(), "KAFKA_BROKERS")
	if err != nil {
		return Report{}, err
	}

	name := cli.SelectedPipeline(ctx)
	resolved := runner.Resolve(ctx, all, name)
	relays := config.Relays(resolved.Pipelines)
	if len(relays) == 1 && relays[0].Name == name {
		return peek(ctx, relays[0])
	}
	if len(relays) == 0 && len(resolved.Errors) == 0 {
		return Report{}, cli.NoTableError(name)
	}

	reports := make([]Report, len(relays))
	errs := make([]error, len(relays))
	var group errgroup.Group
	group.SetLimit(peekConcurrency)

	for i, p := range relays {
		group.Go(func() (err error) {
			reports[i], err = peek(ctx, p)
			if err != nil {
				errs[i] = p.Wrap(err)
			}
			return nil
		})
	}

	_ = group.Wait() // errs has the results
	if !slices.Contains(errs, nil) {
		return Report{}, errors.Join(append(errs, resolved.Errors...)...)
	}

	if err := errors.Join(append(resolved.Errors, resolved.Problems...)...); err != nil {
		reports = append(reports, Report{Pipeline: "OUTBOX_TABLES", Status: relay.Status{Reason: err.Error()}})
	}

	return NewOverview(reports[0].ProcessInfo, reports, view, time.Now()), nil
}

// NewStatusReport fills in what the configuration determines.
func NewStatusReport(of config.Pipeline) Report {
	s := Report{Pipeline: of.Name, Pooled: of.Pooled(), Settings: config.Effective(of.Config)}
	s.Version = cli.BuildVersion()
	s.SetDatabase(DatabaseOf(of.Config.Database.URL))
	return s
}

// watchInterval is the refresh interval of --watch.
const watchInterval = 2 * time.Second

// overviewLimit is the number of pipelines that the text form lists without --all.
const overviewLimit = 40

func Command() *cobra.Command {
	var watch, asJSON, all bool
	var view View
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
				s, note, err := loadStatus(ctx, view)
				var text strings.Builder
				switch {
				case ctx.Err() != nil:
					return nil
				case err != nil && !watch:
					return err
				case err != nil:
					fmt.Fprintln(&text, err)
				case asJSON:
					enc := json.NewEncoder(&text)
					enc.SetEscapeHTML(false)
					if !watch {
						enc.SetIndent("", "  ")
					}
					_ = enc.Encode(s.Body()) // cannot fail: plain data, written to memory
				case s.Pipelines != nil:
					Overview(&text, s, note, printer.Columns(cmd.OutOrStdout()), time.Now())
				default:
					Print(&text, s, note, time.Now())
				}

				if watch && !asJSON {
					_, _ = io.WriteString(cmd.Root().OutOrStdout(), "\x1b[H\x1b[2J") // clear the screen, bypassing escapeOutput
				}

				if _, err := io.WriteString(cmd.OutOrStdout(), text.String()); err != nil {
					return err
				}
				if !watch {
					return nil
				}

				select {
				case <-ctx.Done():
					return nil
				case <-time.After(watchInterval):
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
func loadStatus(ctx context.Context, view View) (s Report, note string, err error) {
	cfg, _, err := config.Load(WithPrefix(os.Environ(), "HTTP_ADDR="), "DATABASE_URL", "KAFKA_BROKERS")
	if err != nil {
		return s, "", err
	}

	s, err = FetchView(ctx, cfg.HTTP, view)
	if servers := targetFromEnv().Servers; err == nil && !cli.IsTable(s.Pipeline) && disjoint(servers, s.Servers) {
		s.ToDo = append(s.ToDo, monitor.ToDo{
			Text:    fmt.Sprintf("This relay connects to %s, but your environment specifies %s", strings.Join(s.Servers, ", "), strings.Join(servers, ", ")),
			Command: "if these are different servers, set HTTP_ADDR to the other relay's address",
		})
	}
	if err == nil || ctx.Err() != nil {
		return s, "", err
	}

	note = fmt.Sprintf("No relay answers on %s. Status from PostgreSQL:", cfg.HTTP.Addr)
	if cfg.HTTP.Addr == config.HTTPOff {
		note = "HTTP_ADDR is off. Status from PostgreSQL:"
	}

	if _, wrong := errors.AsType[*wrongRelayError](err); wrong {
		note = fmt.Sprintf("Warning: %v. Status from PostgreSQL:", err)
	}

	fetchErr := err
	s, err = peekAll(ctx, view)
	if problems, invalid := errors.AsType[config.Problems](err); invalid {
		// The problems are only text: a wrapped configuration error would change the exit code from 1 to 2.
		return s, "", fmt.Errorf("%w\ncannot query PostgreSQL instead:\n  %s", fetchErr, strings.Join(explainSettings(problems), "\n  "))
	}

	if _, wrong := errors.AsType[*wrongRelayError](fetchErr); wrong {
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
func peek(ctx context.Context, of config.Pipeline) (s Report, err error) {
	ctx, done := context.WithTimeout(ctx, cli.ConnectTimeout+time.Minute)
	defer done()

	s = NewStatusReport(of)
	status, err := relay.Peek(ctx, of.RelayOptions())
	if err != nil {
		status.Reason = err.Error()
	}

	s.Status = runner.Annotate(of, status)
	s.Classify(time.Now())
	return s, err
}

// maxStatusBytes allows for the overview of 5,000 tables with a long error each.
const maxStatusBytes = 64 << 20

// fetchStatus is fetchView for callers that need no list of pipelines.
func fetchStatus(ctx context.Context, cfg config.HTTP) (Report, error) {
	return FetchView(ctx, cfg, View{Limit: 1})
}

// FetchView reads /status.json and verifies that the relay serves the configured outbox.
func FetchView(ctx context.Context, cfg config.HTTP, view View) (s Report, err error) {
	if cfg.Addr == config.HTTPOff {
		return s, errors.New("HTTP_ADDR is off")
	}

	ctx, cancel := context.WithTimeout(ctx, healthTimeout)
	defer cancel()

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, cli.RelayURL(ctx, cfg, "/status.json"), nil)
	if err != nil {
		return s, err
	}

	req.URL.RawQuery = withView(req.URL.Query(), view).Encode()

	// Unlike the default transport, this one ignores HTTP_PROXY.
	res, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Do(req)
	if failed, ok := errors.AsType[*url.Error](err); ok {
		err = failed.Err // the URL would only repeat the address
	}
	if err != nil {
		return s, fmt.Errorf("no relay answers on %s: %w", cfg.Addr, err)
	}
	defer func() { err = errors.Join(err, res.Body.Close()) }()

	selected := cli.SelectedPipeline(ctx)
	if res.StatusCode == http.StatusNotFound && selected != "" {
		return s, &wrongRelayError{addr: cfg.Addr, pipeline: selected}
	}
	if res.StatusCode != http.StatusOK {
		return s, fmt.Errorf("the server on %s is not a compatible relay: %s", cfg.Addr, res.Status)
	}

	if err := json.NewDecoder(io.LimitReader(res.Body, maxStatusBytes)).Decode(&s); err != nil {
		return s, fmt.Errorf("the server on %s is not a relay: %w", cfg.Addr, err)
	}

	if s.Table == "" && s.PID == 0 {
		return s, fmt.Errorf("the server on %s is not a relay: check HTTP_ADDR", cfg.Addr)
	}
	if s.PID == 0 { // an embedded relay serves only relay.Status
		s.Classify(time.Now())
	}
	if cli.IsTable(selected) && s.Pipeline != selected {
		return s, &wrongRelayError{addr: cfg.Addr, pipeline: selected}
	}

	if names := config.PipelineNames(os.Environ()); len(names) > 0 && !s.RunsAny(names) {
		return s, &wrongRelayError{addr: cfg.Addr, pipeline: strings.Join(names, " or ")}
	}

	if cli.IsTable(selected) {
		return s, nil // the environment describes its template
	}

	return s, targetFromEnv().verify(cfg.Addr, s)
}

func withView(query url.Values, view View) url.Values {
	if view.Filter != "" {
		query.Set("filter", view.Filter)
	}
	if view.Limit > 0 {
		query.Set("limit", strconv.Itoa(view.Limit))
	}
	return query
}
