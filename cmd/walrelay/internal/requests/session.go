// Package requests lets dead-letter, pause and resume store an operator's request in PostgreSQL and wait for the relay.
package requests

import (
	"context"
	"errors"
	"os"
	"time"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/fleet"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/progress"
	"walrelay/config"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/setup"
	"walrelay/relay"
)

// DefaultWait is the default of --wait. The relay checks for requests at least every 5 s.
const DefaultWait = 30 * time.Second

// Session is the state of one command that reads or stores requests.
type Session struct {
	Wait          time.Duration  // --wait
	WaitIsDefault bool           // --wait is not set
	EventIDs      []string       // must be valid for each table
	Line          *progress.Line // shows the progress

	watch *requestWatch // nil unless the command stores a request
}

// ErrNegative rejects the value of a flag.
var ErrNegative = cli.Usagef("--limit and --wait must not be negative")

func (s *Session) begin(cmd *cobra.Command) error {
	s.WaitIsDefault = !cmd.Flags().Changed("wait")
	if s.Wait < 0 {
		return ErrNegative
	}
	return nil
}

// WithTable validates --wait, opens the configured dead-letter table and calls do.
func (s *Session) WithTable(cmd *cobra.Command, do func(context.Context, *deadletter.Admin, config.Config) error) error {
	if err := s.begin(cmd); err != nil {
		return err
	}

	cfg, _, err := config.Load(os.Environ(), "KAFKA_BROKERS")
	if err != nil {
		return err
	}

	s.Line = progress.NewLine(cmd.ErrOrStderr(), printer.IsTerminal(cmd.ErrOrStderr()))
	defer s.Line.Clear()

	return s.WithAdmin(cmd.Context(), cfg, func(admin *deadletter.Admin) error { return do(cmd.Context(), admin, cfg) })
}

// WithAdmin opens the dead-letter table of one outbox and calls do. It is safe for concurrent use.
func (s *Session) WithAdmin(ctx context.Context, cfg config.Config, do func(*deadletter.Admin) error) (err error) {
	o, err := setup.Outbox(cfg.Setup())
	if err != nil {
		return err
	}

	admin, err := deadletter.Open(ctx, *o, cfg.Relay.PoisonScope == relay.KeyScope)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, admin.Close(ctx)) }()

	if err := admin.CheckIDs(ctx, s.EventIDs); errors.Is(err, deadletter.ErrInvalidID) {
		return &cli.UsageError{Err: err}
	} else if err != nil {
		return err
	}

	return do(admin)
}

// WithFleet validates --wait and calls do for the tables of OUTBOX_TABLES.
func (s *Session) WithFleet(cmd *cobra.Command, do func(*fleet.Fleet, *progress.Line) error) error {
	if err := s.begin(cmd); err != nil {
		return err
	}
	return cli.WithFleet(cmd, []string{"KAFKA_BROKERS"}, do)
}

// EachAdmin is fleet.Run with the dead-letter table of each outbox.
func EachAdmin[Result any](
	ctx context.Context, s *Session, all *fleet.Fleet, tables []config.Pipeline,
	do func(*deadletter.Admin, config.Pipeline) (Result, error), done func(config.Pipeline, Result),
) {
	fleet.Run(ctx, all, tables, func(p config.Pipeline) (result Result, err error) {
		err = s.WithAdmin(ctx, p.Config, func(admin *deadletter.Admin) (err error) {
			result, err = do(admin, p)
			return err
		})
		return result, err
	}, done)
}

// Progress returns a function that shows the progress of a step on a terminal.
func (s *Session) Progress(what string) deadletter.Progress {
	p := estimate{what: what}
	return func(done, total int) { s.Line.Set(p.text(done, total, time.Now()), false) }
}

// WaitLimit returns --wait. Its default grows with the dead letters, which the relay reads before it applies a request.
func (s *Session) WaitLimit(ctx context.Context, admin *deadletter.Admin) (time.Duration, error) {
	if !s.WaitIsDefault {
		return s.Wait, nil
	}
	allowance, err := admin.StartAllowance(ctx)
	return s.Wait + allowance, err
}

// Await waits until the relay has processed the dead letters.
func (s *Session) Await(ctx context.Context, admin *deadletter.Admin, lists ...deadletter.Numbers) error {
	limit, err := s.WaitLimit(ctx, admin)
	if err != nil {
		return err
	}
	defer s.Line.Clear()
	return admin.Await(ctx, deadletter.Wait{Limit: limit, Renewed: s.WaitIsDefault, Progress: s.Progress("waiting for the relay")}, lists...)
}
