package relay

import (
	"context"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/internal/rotation"
)

// authGrace distinguishes a password rotation from credentials that never worked.
type authGrace struct {
	mu struct {
		sync.Mutex
		accepted   bool
		rejectedAt time.Time // the first failure since the last successful connection
	}
}

// connected is called after each successful connection to PostgreSQL.
func (g *authGrace) connected(context.Context, *pgconn.PgConn) error {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.mu.accepted = true
	g.mu.rejectedAt = time.Time{}
	return nil
}

// rejected records an authentication failure and returns the response to it.
func (g *authGrace) rejected(now time.Time) retryPolicy {
	g.mu.Lock()
	defer g.mu.Unlock()

	if g.mu.rejectedAt.IsZero() {
		g.mu.rejectedAt = now
	}
	if g.mu.accepted && now.Sub(g.mu.rejectedAt) < rotation.GracePeriod {
		return retryLater
	}
	return exit
}
