package supervisor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"walrelay/config"
	"walrelay/postgres"
	"walrelay/postgres/setup"
)

// poolSize lets the other tables continue while one query is slow.
const poolSize = 2

// SharedConnections is the most connections that a process opens per DATABASE_URL besides those of
// its sessions: one for assignments, and two pools.
const SharedConnections = 1 + 2*poolSize

// database holds what the pipelines with the same DATABASE_URL share.
type database struct {
	config             *pgx.ConnConfig
	queries, retention *postgres.Pool
	unavailable        atomic.Pointer[error] // why assignments cannot be read; nil if they can
}

func (g *Group) database(cfg config.Config) (*database, error) {
	if g.databases[cfg.Database] == nil {
		outbox, err := setup.Outbox(cfg.Setup())
		if err != nil {
			return nil, err
		}

		c := outbox.Database
		postgres.FollowPrimary(c, g.log)
		g.databases[cfg.Database] = &database{config: c, queries: postgres.NewPool(c, poolSize), retention: postgres.NewPool(c, poolSize)}
	}
	return g.databases[cfg.Database], nil
}

// Identity identifies a database independently of the address by which it is reached.
type Identity struct{ Server, Database string }

// Connect opens a connection to a pipeline's database and identifies it.
func Connect(ctx context.Context, cfg config.Config) (conn *pgx.Conn, id Identity, err error) {
	outbox, err := setup.Outbox(cfg.Setup())
	if err != nil {
		return nil, id, err
	}

	conn, err = postgres.Connect(ctx, outbox.Database, 0)
	if err != nil {
		return nil, id, err
	}

	id, err = identify(ctx, conn)
	if err != nil {
		conn.Close(ctx)
		return nil, id, err
	}

	return conn, id, nil
}

// identify uses the server's start time, because clones share their system identifier.
func identify(ctx context.Context, conn *pgx.Conn) (id Identity, err error) {
	const sql = "/* walrelay:identity */ SELECT extract(epoch FROM pg_postmaster_start_time())::text, current_database()::text"
	if err := postgres.Prepared(ctx, conn, sql).Scan(&id.Server, &id.Database); err != nil {
		return id, fmt.Errorf("identify the database: %w", err)
	}
	return id, nil
}

// conflictError reports that another pipeline uses the same table or slot. It is not retried.
type conflictError struct{ error }

// claim reserves the table and slot of p. It detects conflicts that the configuration does not
// show, such as two host names for one server.
func (g *Group) claim(ctx context.Context, p *Pipeline) error {
	if p.claimed.Load() {
		return nil
	}

	return p.db.queries.With(ctx, func(conn *pgx.Conn) error {
		id, err := identify(ctx, conn)
		if err != nil {
			return err
		}

		g.mu.Lock()
		defer g.mu.Unlock()

		if err := g.mu.claims.Add(p.Settings, id.Server, id.Database); err != nil {
			return conflictError{err}
		}

		p.claimed.Store(true)
		return nil
	})
}

// claimAll returns the conflicts between the pipelines whose databases respond in time.
func (g *Group) claimAll(ctx context.Context) config.Problems {
	ctx, done := context.WithTimeout(ctx, claimTimeout)
	defer done()

	all := g.relays()
	conflicts := make(config.Problems, len(all))
	var wg sync.WaitGroup
	for i, p := range all {
		wg.Go(func() {
			conflict, _ := errors.AsType[conflictError](g.claim(ctx, p)) // supervise retries other errors
			conflicts[i] = conflict.error
		})
	}

	wg.Wait()
	return slices.DeleteFunc(conflicts, func(err error) bool { return err == nil })
}
