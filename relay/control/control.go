// Package control defines the options of a relay that only the walrelay command and its tests set.
// Users may not rely on this package.
package control

import (
	"walrelay/delivery"
	"walrelay/internal/panics"
	"walrelay/polling/pool"
	"walrelay/postgres"
	"walrelay/relay/admission"
)

// Options mostly connect a relay to the runner of a process that has several. The zero value is a relay that runs on its own.
type Options struct {
	// Assigned, if not nil, keeps the relay on standby until it is closed. Meanwhile the relay does
	// not compete for the advisory lock and keeps no PostgreSQL connection of its own.
	Assigned <-chan struct{}

	// Queries lends connections for monitoring and the dead-letter topic, and Retention for
	// deleting old rows. If nil, the relay opens its own.
	Queries, Retention *postgres.Pool

	// OwnMonitoring means that the runner decides when to call Relay.Monitor, and exports
	// walrelay_build_info for the whole process. Run then does neither.
	OwnMonitoring bool

	// Program, if set, replaces "walrelay" in the commands that logs and errors suggest.
	Program string

	// OnPanic, if set, is called instead of crashing the process.
	OnPanic panics.Handler

	// TableRemoved, if set, reports whether the table was dropped or renamed. Run then returns without
	// reporting a WAL gap or falling back to polling, and the runner must report what was lost.
	// The table is identified by its OID, so state that was copied from another table is discarded.
	TableRemoved func() bool

	// TableOID, if not 0, binds the relay to this table: it fails once the name leads to another.
	TableOID uint32

	// Pooled, if set, is the table's place in the result of relay.Admin.NewPool, whose connection and producer
	// the relay uses. It requires TableOID, Assigned, Queries and Retention.
	Pooled *pool.Table

	// Workers is the number of workers of that pool. 0 selects the default.
	Workers int

	// Verified means that the relay replaces one whose Verification had succeeded.
	Verified bool

	// Memory, if set, is shared with the earlier relays of this process for the same table or shard.
	Memory *admission.Memory

	MemoryShares int            // the number of relays among which RELAY_MEMORY_LIMIT is divided; 0 means 1
	Trace        delivery.Trace // optional
	SettleRows   int            // rows per UPDATE or DELETE in WAL mode; 0 selects the default
	MinRangeRows int            // see settle.Target; 0 selects the default
	NoOwnTables  bool           // use neither walrelay_state nor a dead-letter table
}

// IsTableRemoved calls TableRemoved, if it is set.
func (o Options) IsTableRemoved() bool { return o.TableRemoved != nil && o.TableRemoved() }

// Unassigned reports whether the relay is waiting for Assigned.
func (o Options) Unassigned() bool {
	select {
	case <-o.Assigned:
		return false
	default:
		return o.Assigned != nil
	}
}
