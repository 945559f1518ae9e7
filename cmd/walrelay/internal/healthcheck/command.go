package status

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/config"
)

// healthTimeout is shorter than the timeout of the Dockerfile's health check.
const healthTimeout = 2 * time.Second

func HealthcheckCommand() *cobra.Command {
	var ready bool
	cmd := &cobra.Command{
		Use:         "healthcheck",
		Short:       "Check the liveness or readiness of the relay on HTTP_ADDR",
		Annotations: cli.ActsOn(cli.RunningRelay),
		Long: `Checks the liveness (/healthz) or, with --ready, the readiness (/readyz) of the relay on HTTP_ADDR.
It is meant for containers without a shell. The exit code is 1 if the check fails, or if the relay
serves a different table or database than the environment specifies.

Restart containers on failed liveness only: the relay recovers from an outage by itself.`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			// Errors in other settings must not fail the check.
			cfg, _, err := config.Load(WithPrefix(os.Environ(), "HTTP_ADDR="), "DATABASE_URL", "KAFKA_BROKERS")
			if err != nil {
				return err
			}

			path := "/healthz"
			if ready {
				path = "/readyz"
			}

			text, err := probe(cmd.Context(), cfg.HTTP, path)
			if err != nil {
				return err
			}

			if !targetFromEnv().matchesAny() || config.PipelineNames(os.Environ()) != nil {
				// Fail only if the relay reports that it serves a different outbox. Other errors are ignored,
				// because a slow status request must not restart a container.
				_, err := fetchStatus(cmd.Context(), cfg.HTTP)
				if _, wrong := errors.AsType[*wrongRelayError](err); wrong {
					return err
				}
			}

			_, err = io.WriteString(cmd.OutOrStdout(), text)
			return err
		},
	}

	cmd.Flags().BoolVar(&ready, "ready", false, "check readiness instead of liveness")
	return cmd
}

func WithPrefix(environ []string, prefix string) []string {
	var kept []string
	for _, entry := range environ {
		if strings.HasPrefix(entry, prefix) {
			kept = append(kept, entry)
		}
	}
	return kept
}

func probe(ctx context.Context, cfg config.HTTP, path string) (string, error) {
	if cfg.Addr == config.HTTPOff {
		return "", &cli.UsageError{Err: errors.New("HTTP_ADDR is off, so the relay cannot be checked")}
	}

	ctx, cancel := context.WithTimeout(ctx, healthTimeout)
	defer cancel()

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, cli.RelayURL(ctx, cfg, path), nil)
	if err != nil {
		return "", err
	}

	// Unlike the default transport, this one ignores HTTP_PROXY.
	res, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Do(req)
	if err != nil {
		return "", fmt.Errorf("no relay answers on %s: %w", cfg.Addr, err)
	}

	body, err := io.ReadAll(io.LimitReader(res.Body, 4<<10))
	if err := errors.Join(err, res.Body.Close()); err != nil {
		return "", err
	}

	if res.StatusCode != http.StatusOK {
		return "", fmt.Errorf("unhealthy: %s", strings.TrimSpace(string(body)))
	}

	return string(body), nil
}
