package polling

import (
	"context"

	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/delivery/retry"
	"walrelay/postgres"
	"walrelay/postgres/statement"
	"walrelay/postgres/table"
)

// RetryDeadLetters applies retry and discard requests, publishes the dead letters that they
// unblock, and loads the blocked keys. Call it once per session, under the advisory lock, before
// publishing anything else. lock verifies the advisory lock, and is nil if conn holds it.
//
// More than one batch of dead letters is left to the session, which publishes them between its rows.
func (s *Source) RetryDeadLetters(stopCtx, abortCtx context.Context, conn *pgx.Conn, info table.Info, paused []string,
	lock func(context.Context) error) error {
	return s.retrier.Run(stopCtx, abortCtx, conn, info, paused, lock)
}

func (s *Source) newRetrier() *retry.Retrier {
	return retry.New(retry.Options{
		Shared:     s.Shared,
		Waiter:     s.host,
		Batches:    s,
		BatchRows:  s.cfg.BatchRows,
		Polls:      func() bool { return s.State().Phase == PhasePolling },
		Record:     &s.record,
		Configured: s.configuredOutbox(),
		Marking:    s.markingOutbox(),
	})
}

// stepBackgroundRetry advances the background retry of a polling session, if it has one.
func (s *session) stepBackgroundRetry(stopCtx, abortCtx context.Context) (delivery.RetryStatus, error) {
	r := s.shared.DeadLetters.Diversion.BackgroundRetry
	if r == nil || stopCtx.Err() != nil {
		return delivery.RetryWaiting, nil
	}

	return r.Step(stopCtx, abortCtx, delivery.RetryHost{
		Connect: func(ctx context.Context) (*pgx.Conn, error) {
			if statement.IsShared(s.conn.Conn) {
				return s.conn.Conn, nil
			}
			return postgres.Connect(ctx, s.outbox.Database, 0)
		},
		VerifyLock: func(ctx context.Context, _ *pgx.Conn) error { return s.conn.Ping(ctx) },
		Record:     s.source.record.Current(),
	})
}
