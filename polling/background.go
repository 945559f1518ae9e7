package polling

import (
	"context"

	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/statement"
)

// stepBackgroundRetry advances the background retry of a polling session, if it has one.
func (s *session) stepBackgroundRetry(stopCtx, abortCtx context.Context) (delivery.RetryStatus, error) {
	r := s.deps.DeadLetters.Diversion.BackgroundRetry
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
		Record:     s.source.batches.Record.Current(),
	})
}
