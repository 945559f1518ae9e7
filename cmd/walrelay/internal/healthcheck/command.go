// Package healthcheck implements walrelay healthcheck, which probes a running relay.
package healthcheck

import (
	"io"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/client"
)

func Command() *cobra.Command {
	var ready bool
	cmd := &cobra.Command{
		Use:         "healthcheck",
		Short:       "Check the liveness or readiness of the relay on HTTP_ADDR",
		Annotations: cli.ActsOn(cli.RunningRelay),
		Long: `Checks the liveness (/healthz) or, with --ready, the readiness (/readyz) of the relay on HTTP_ADDR.
It is meant for containers without a shell.

The exit code is 1 if the check fails, or if the relay serves a different table or database than the
environment specifies.

Restart containers on failed liveness only: the relay recovers from an outage by itself.`,
		Example: `  walrelay healthcheck
  walrelay healthcheck --ready`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := client.Load()
			if err != nil {
				return err
			}

			path := "/healthz"
			if ready {
				path = "/readyz"
			}

			text, err := c.Probe(cmd.Context(), path)
			if err != nil {
				return err
			}

			if err := c.Verify(cmd.Context()); err != nil {
				return err
			}

			_, err = io.WriteString(cmd.OutOrStdout(), text)
			return err
		},
	}

	cmd.Flags().BoolVar(&ready, "ready", false, "check readiness instead of liveness")
	return cmd
}
