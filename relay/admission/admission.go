// Package admission decides whether a session may publish: it checks the relay's own tables, the shard count,
// the stored settings, the message prefix and the rows that exist at the first start.
// Users may not rely on this package.
package admission

import (
	"context"
	"log/slog"

	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/postgres/slot"
	"walrelay/postgres/table"
)

// Options are what the checks know about a relay. They do not change.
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
	Relay       Relay
	Log         *slog.Logger
}

// Relay is the state of a relay that changes while it runs.
type Relay interface {
	Polls() bool
	PausedTopics() []string
	IsStandby() bool
	// Cluster returns the id of the Kafka cluster, or "". Succeed reports the id that the last leader had stored, and the present one.
	Cluster() string
	Succeed(last, stored string)
	VerifyDeadLetters(context.Context, *pgx.Conn, table.Info) error
	// ShardCountChanged makes the relay forget what it has published.
	ShardCountChanged()
}
