// Package admission decides whether a session may publish: it checks the relay's own tables, the shard count,
// the stored settings, the message prefix and the rows that exist at the first start.
// Users may not rely on this package.
package admission

import (
	"log/slog"

	"walrelay/delivery"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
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
	Relay       Relay
	Log         *slog.Logger
}

// Relay is the state of a relay that changes while it runs.
type Relay interface {
	Polls() bool
	PausedTopics() []string
	// Routing returns what the relay stores as the leader, and Succeed reports what the last leader had stored.
	Routing() table.Routing
	Succeed(last state.Settings, info table.Info, stored table.Routing)
	// ShardCountChanged makes the relay forget what it has published.
	ShardCountChanged()
}
