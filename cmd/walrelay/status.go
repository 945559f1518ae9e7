package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/pipeline"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/internal/app/config"
	"walrelay/relay"
)

// newStatusReport fills in what the configuration determines.
func newStatusReport(of config.Pipeline) printer.StatusReport {
	s := printer.StatusReport{Pipeline: of.Name, Settings: config.Effective(of.Config)}
	s.Version = buildVersion()
	s.Database, s.Server = databaseOf(of.Config.Database.URL)
	return s
}

// reporter returns a function that reports on one relay of the process.
func (p *process) reporter(of config.Pipeline, status func() relay.Status) func() printer.StatusReport {
	fixed := newStatusReport(of)
	return func() printer.StatusReport {
		s := fixed
		s.Status, s.ProcessInfo = status(), p.info()
		return s
	}
}

func (p *process) info() printer.ProcessInfo {
	info := printer.ProcessInfo{Version: buildVersion(), PID: os.Getpid(), PIDScope: pidScope()}
	if p.level != nil {
		info.LogLevel = strings.ToLower(p.level.Level().String())
	}
	return info
}

// watchInterval is the refresh interval of --watch.
const watchInterval = 2 * time.Second

func statusCommand() *cobra.Command {
	var watch, asJSON bool
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show readiness, backlog, slot lag and suggested actions",
		Long: `Shows the status of the relay on HTTP_ADDR. If none answers, or it serves a different table or
database than OUTBOX_TABLE and DATABASE_URL specify, the command queries PostgreSQL for the backlog,
dead letters, pauses, leadership and the replication slot.

It is read-only. Exit code 1 means that neither source was available. For an exit code that reflects
readiness, use "walrelay healthcheck --ready".`,
		Example: `  walrelay status
  walrelay status --watch
  walrelay status --json | jq .pending`,
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, stop := signal.NotifyContext(cmd.Context(), os.Interrupt, syscall.SIGTERM)
			defer stop()
			for {
				s, note, err := loadStatus(ctx)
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
				default:
					printer.Status(&text, s, note, time.Now())
				}
				if watch && !asJSON {
					_, _ = io.WriteString(cmd.Root().OutOrStdout(), "\x1b[H\x1b[2J") // clear the screen, bypassing escapeOutput
				}
				if _, err := io.WriteString(cmd.OutOrStdout(), text.String()); err != nil || !watch {
					return err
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
	return cmd
}

// loadStatus queries the relay and falls back to PostgreSQL. note explains a fallback.
func loadStatus(ctx context.Context) (s printer.StatusReport, note string, err error) {
	cfg, _, err := config.Load(withPrefix(os.Environ(), "HTTP_ADDR="), "DATABASE_URL", "KAFKA_BROKERS")
	if err != nil {
		return s, "", err
	}
	s, err = fetchStatus(ctx, cfg.HTTP)
	if server := targetFromEnv().server; err == nil && !isTable(s.Pipeline) && differs(server, s.Server) {
		s.ToDo = append(s.ToDo, relay.ToDo{
			Text:    fmt.Sprintf("This relay connects to %s, but your environment specifies %s", s.Server, server),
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
	s, err = peekAll(ctx)
	if errors.As(err, new(config.Problems)) {
		// Use %v, not %w: a wrapped configuration error would change the exit code from 1 to 2.
		return s, "", fmt.Errorf("%w; cannot query PostgreSQL instead: %v", fetchErr, err)
	}
	if _, wrong := errors.AsType[*wrongRelayError](fetchErr); wrong {
		s.Reason = fetchErr.Error()
		if err != nil {
			err = errors.Join(fetchErr, err)
		}
	}
	return s, note, err
}

// peek reads the status of one outbox from PostgreSQL.
func peek(ctx context.Context, of config.Pipeline) (s printer.StatusReport, err error) {
	ctx, done := context.WithTimeout(ctx, connectTimeout+time.Minute)
	defer done()
	s = newStatusReport(of)
	status, err := relay.Peek(ctx, of.RelayOptions())
	s.Status = pipeline.Annotate(of, status)
	return s, err
}

// fetchStatus reads /status.json and verifies that the relay serves the configured outbox.
func fetchStatus(ctx context.Context, cfg config.HTTP) (s printer.StatusReport, err error) {
	if cfg.Addr == config.HTTPOff {
		return s, errors.New("HTTP_ADDR is off")
	}
	ctx, cancel := context.WithTimeout(ctx, healthTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, relayURL(ctx, cfg, "/status.json"), nil)
	if err != nil {
		return s, err
	}
	// Unlike the default transport, this one ignores HTTP_PROXY.
	res, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Do(req)
	if err != nil {
		return s, fmt.Errorf("no relay answers on %s: %w", cfg.Addr, err)
	}
	defer func() { err = errors.Join(err, res.Body.Close()) }()
	selected := selectedPipeline(ctx)
	if res.StatusCode == http.StatusNotFound && selected != "" {
		return s, &wrongRelayError{addr: cfg.Addr, pipeline: selected}
	}
	if res.StatusCode != http.StatusOK {
		return s, fmt.Errorf("the server on %s is not a compatible relay: %s", cfg.Addr, res.Status)
	}
	if err := json.NewDecoder(io.LimitReader(res.Body, 16<<20)).Decode(&s); err != nil {
		return s, fmt.Errorf("the server on %s is not a relay: %w", cfg.Addr, err)
	}
	if s.Table == "" && s.PID == 0 {
		return s, fmt.Errorf("the server on %s is not a relay: check HTTP_ADDR", cfg.Addr)
	}
	if isTable(selected) && s.Pipeline != selected {
		return s, &wrongRelayError{addr: cfg.Addr, pipeline: selected}
	}
	for _, v := range s.Settings {
		// Older releases report the database only as part of this setting.
		if v.Name == "DATABASE_URL" && s.Database == "" {
			s.Database, s.Server = databaseOf(v.Value)
		}
	}
	if names := config.PipelineNames(os.Environ()); len(names) > 0 && !s.RunsAny(names) {
		return s, &wrongRelayError{addr: cfg.Addr, pipeline: strings.Join(names, " or ")}
	}
	if isTable(selected) {
		return s, nil // the environment describes its template
	}
	return s, targetFromEnv().verify(cfg.Addr, s)
}

// reachableAddr replaces a wildcard listen address with the loopback address.
func reachableAddr(addr string) string {
	host, port, err := net.SplitHostPort(addr)
	if ip := net.ParseIP(host); err == nil && (host == "" || ip != nil && ip.IsUnspecified()) {
		return net.JoinHostPort("127.0.0.1", port)
	}
	return addr
}
