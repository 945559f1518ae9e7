// Package admission decides whether a session may publish: it checks the relay's own tables, the shard count,
// the stored settings, the message prefix and the rows that exist at the first start.
// Users may not rely on this package.
package admission

import (
	"context"
	"log/slog"

	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/slot"
	"walrelay/postgres/table"
)

// Options are what the checks know about a relay.
type Options struct {
	Outbox      *table.Outbox
	Slots       *slot.Manager
	DeadLetters *delivery.DeadLetters
	Existing    ExistingRows
	Streams     bool // RELAY_MODE is not polling
	ExactlyOnce bool
	Discovered  bool // the table is one of OUTBOX_TABLES
	Partitioner Partitioner
	Memory      *Memory
	Cluster     Cluster
	Log         *slog.Logger

	Polls        func() bool // polling is the active mode
	PausedTopics func() []string
}

// Cluster is the relay's Kafka cluster.
type Cluster interface {
	ID() string                  // "" if it is unknown
	Succeed(last, stored string) // reports the id that the last leader had stored, and the one that walrelay_state has now
}

// VerifyDeadLetters checks that no dead letters wait in a table that this relay would not use.
func (o *Options) VerifyDeadLetters(ctx context.Context, conn *pgx.Conn, info table.Info) (err error) {
	why := ""
	if o.DeadLetters.Buffer != nil {
		_, why, err = deadletter.For(o.Outbox).ReadSchema(ctx, conn, info)
		if err != nil {
			return err
		}
		if why == "" {
			return nil
		}
	}

	_, err = deadletter.For(o.Outbox).CheckUnused(ctx, conn, why)
	return err
}
