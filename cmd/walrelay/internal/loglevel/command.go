// Package loglevel implements walrelay log-level, which signals a running relay to log more or less.
package loglevel

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/client"
	"walrelay/runner/status"
)

// answerLimit is the timeout for a request to change the log level.
const answerLimit = 2 * time.Second

func Command() *cobra.Command {
	return &cobra.Command{
		Use:         "log-level [error|warn|info|debug]",
		Short:       "Show or change the log level of a running relay",
		Annotations: cli.ActsOn(cli.RunningRelay),
		Long: `Changes the log level of the relay on HTTP_ADDR until it exits; LOG_LEVEL sets the initial level.

The command sends SIGUSR1 (more) or SIGUSR2 (less), so run it as the relay's user, on the same host
and in the same container. Anywhere else it fails without sending a signal.`,
		Example: `  walrelay log-level debug
  kubectl exec deploy/walrelay -- /walrelay log-level info`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := client.Load()
			if err != nil {
				return err
			}

			s, err := c.Status(cmd.Context(), status.View{Limit: 1})
			if err != nil {
				return err
			}

			for len(args) > 0 && s.LogLevel != strings.ToLower(args[0]) {
				s, err = stepLogLevel(cmd.Context(), c, s, args[0])
				if err != nil {
					return err
				}
			}

			_, err = fmt.Fprintln(cmd.OutOrStdout(), s.LogLevel)
			return err
		},
	}
}

// stepLogLevel moves the relay that reported s one level towards target and returns its new status.
func stepLogLevel(ctx context.Context, c client.Client, s status.Report, target string) (status.Report, error) {
	want := rank(target)
	current := rank(s.LogLevel)
	if want < 0 {
		return s, cli.Usagef("%q is not a log level: use error, warn, info or debug", target)
	}
	if current < 0 {
		return s, errors.New("the log level of this relay cannot be changed")
	}

	if err := checkLocal(s); err != nil {
		return s, fmt.Errorf("cannot signal the relay on %s: %w", c.Addr, err)
	}

	sig := syscall.SIGUSR1
	if want < current {
		sig = syscall.SIGUSR2
	}

	if err := syscall.Kill(s.PID, sig); err != nil {
		return s, fmt.Errorf("signal the relay, pid %d: %w: run this command as the relay's user", s.PID, err)
	}

	for limit := time.Now().Add(answerLimit); time.Now().Before(limit); time.Sleep(10 * time.Millisecond) {
		next, err := c.Status(ctx, status.View{Limit: 1})
		if err != nil {
			return next, err
		}
		if next.LogLevel != s.LogLevel {
			return next, nil
		}
	}

	return s, fmt.Errorf("the relay, pid %d, did not change its level within %v: check its log", s.PID, answerLimit)
}

// checkLocal verifies that the reported PID refers to the relay here. HTTP_ADDR may lead to another
// host or into a container, and SIGUSR1 terminates a process that does not handle it.
func checkLocal(s status.Report) error {
	switch scope := status.PIDScope(); {
	case s.PID <= 0:
		return errors.New("its status has no valid pid: check HTTP_ADDR")
	case scope == "" || s.PIDScope == "":
		return fmt.Errorf("its pid cannot be verified (/proc is not mounted): "+
			"on its host or in its container, run kill -USR1 %d to log more or kill -USR2 %[1]d to log less", s.PID)
	case scope != s.PIDScope:
		return errors.New("it runs on another host or in another container: run this command there, for example with docker exec or kubectl exec")
	}
	return nil
}

// rank returns the index of a level in cli.Levels, or -1.
func rank(name string) int {
	return slices.IndexFunc(cli.Levels, func(l slog.Level) bool { return strings.EqualFold(l.String(), name) })
}
