package relay

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/tablecheck"
)

// explainTypeMismatch returns an error with a remedy if a session has failed because a migration has changed the type of an id
// only in the outbox. Otherwise it returns the session's error.
func (s *sources) explainTypeMismatch(ctx context.Context, failure error) error {
	if !deadletter.IsTypeMismatch(failure) {
		return failure
	}

	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	var cause error
	err := s.withConn(ctx, func(conn *pgx.Conn) error {
		info, err := tablecheck.Inspect(ctx, conn, &s.outbox)
		if err != nil {
			return err
		}

		schema, why, err := deadletter.For(&s.outbox).ReadSchema(ctx, conn, info)
		if err != nil {
			return err
		}

		if why == "" {
			cause = schema.CheckComparable(ctx, conn)
		}
		return nil
	})
	if err == nil && errors.As(cause, new(*postgres.FatalError)) {
		return cause
	}
	return failure
}
