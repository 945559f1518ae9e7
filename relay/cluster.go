package relay

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres/state"
	"walrelay/relay/admission"
	"walrelay/sink/clusterid"
)

// clusterRecord keeps the id of the Kafka cluster in walrelay_state current. It is safe for concurrent use.
type clusterRecord struct {
	watcher *clusterid.Watcher
	queries queries
	log     *slog.Logger

	mu      sync.Mutex
	stored  string    // as far as this leader knows
	retryAt time.Time // of a write that has failed
}

// ID implements admission.Cluster.
func (c *clusterRecord) ID() string { return c.watcher.ID() }

// Succeed implements admission.Cluster.
func (c *clusterRecord) Succeed(last, stored string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.stored = stored
	if last != "" && last != stored {
		clusterid.WarnReplaced(c.log, last, stored)
	}
}

// store stores an id that a leader has learned since its session began. It runs outside the session and on another
// connection, so that it can neither delay nor stop publishing.
func (c *clusterRecord) store(ctx context.Context) {
	c.watcher.Refresh(ctx, admission.ClusterInterval)
	own := c.ID()

	c.mu.Lock()
	before := c.stored
	due := own != "" && own != before && !time.Now().Before(c.retryAt)
	c.mu.Unlock()
	if !due {
		return
	}
	if before != "" {
		clusterid.WarnReplaced(c.log, before, own)
	}

	var stored bool
	err := c.queries.withConn(ctx, func(conn *pgx.Conn) (err error) {
		stored, err = state.SettingsOf(c.queries.outbox).ReplaceCluster(ctx, conn, before, own)
		return err
	})

	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil || !stored {
		c.log.Debug("cannot store the kafka cluster's id", "error", err)
		c.retryAt = time.Now().Add(verifyInterval)
		return
	}
	c.stored = own
}
