package relay

import (
	"context"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// queries lends connections for the occasional statements outside sessions.
type queries struct {
	outbox *table.Outbox
	pool   *postgres.Pool // if nil, each use opens a temporary connection
}

func (q queries) withConn(ctx context.Context, f func(*pgx.Conn) error) error {
	if q.pool == nil {
		q.pool = postgres.NewPool(q.outbox.Database, 1)
		defer q.pool.CloseIdle()
	}
	return q.pool.With(ctx, f)
}

func (q queries) readPause(ctx context.Context) (stored state.Pause, err error) {
	err = q.withConn(ctx, func(conn *pgx.Conn) error {
		stored, err = state.PauseOf(q.outbox).Read(ctx, conn)
		return err
	})
	return stored, err
}
