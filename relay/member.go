package relay

import (
	"context"

	"walrelay/internal/panics"
	"walrelay/polling/pool"
	"walrelay/postgres"
)

// Member connects a relay to the supervisor of a process that runs several. The zero value is a
// relay that runs on its own.
type Member struct {
	// Assigned, if not nil, keeps the relay on standby until it is closed. Meanwhile the relay does
	// not compete for the advisory lock and keeps no PostgreSQL connection of its own.
	Assigned <-chan struct{}

	// Queries lends connections for monitoring and the dead-letter topic, and Retention for
	// deleting old rows. If nil, the relay opens its own.
	Queries, Retention *postgres.Pool

	// OwnMonitoring means that the supervisor decides when to call Relay.Monitor, and exports
	// walrelay_build_info for the whole process. Run then does neither.
	OwnMonitoring bool

	// Program, if set, replaces "walrelay" in the commands that logs and errors suggest.
	Program string

	// OnPanic, if set, is called instead of crashing the process.
	OnPanic panics.Handler

	// TableRemoved, if set, reports whether the table was dropped or renamed. Run then returns without
	// reporting a WAL gap or falling back to polling, and the supervisor must report what was lost.
	// The table is identified by its OID, so state that was copied from another table is discarded.
	TableRemoved func() bool

	// TableOID, if not 0, binds the relay to this table: it fails once the name leads to another.
	TableOID uint32

	// Pooled, if set, is the table's place in the result of NewPool, whose connection and producer
	// the relay uses. It requires TableOID, Assigned, Queries and Retention.
	Pooled *pool.Table

	// Workers is the number of workers of NewPool. 0 selects the default.
	Workers int

	// Verified means that the relay replaces one whose Verification had succeeded.
	Verified bool
}

func (m Member) tableRemoved() bool { return m.TableRemoved != nil && m.TableRemoved() }

// unassigned reports whether the relay is waiting for Member.Assigned.
func (m Member) unassigned() bool {
	select {
	case <-m.Assigned:
		return false
	default:
		return m.Assigned != nil
	}
}

// superviseOnceAssigned waits for Member.Assigned and then calls supervise.
func (r *Relay) superviseOnceAssigned(stopCtx, abortCtx context.Context) error {
	if assigned := r.source.member.Assigned; assigned != nil {
		select {
		case <-assigned:
		case <-stopCtx.Done():
			return nil
		}
	}
	return panics.Guard(stopCtx, func(ctx context.Context) error { return r.supervise(ctx, abortCtx) })
}

// ReachesKafka reports whether Kafka responded when the relay last contacted it. It is also
// false for a leader that has lost some of the brokers, and for an unassigned relay that has not
// reached all of them yet.
func (r *Relay) ReachesKafka() bool { return r.host.reachesKafka() }
