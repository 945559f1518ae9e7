package relay

import (
	"context"
	"time"

	"walrelay/delivery"
	"walrelay/polling"
	"walrelay/postgres"
	"walrelay/relay/monitor"
	"walrelay/sink/clusterid"
)

// host is the Host of a relay, and all else that differs between a dedicated and a pooled table. New
// selects it.
type host struct {
	polling.Host
	polling polling.Hosting

	// sessionContext derives a context that a session may use for its statements.
	sessionContext func(context.Context) (context.Context, context.CancelFunc)

	// interval returns the time between the runs of a periodic statement. notified is whether a
	// notification ends the wait.
	interval func(d time.Duration, notified bool) time.Duration

	lockedDelay time.Duration // the least backoff after a session has met a lock

	cluster  *clusterid.Watcher // of the producer
	records  delivery.Records
	queries  *postgres.Pool          // for periodic queries; nil if the relay opens its own connections
	monitors []func(context.Context) // run until the relay begins to stop

	run   func(ctx, abortCtx context.Context) error // runs until the last session has drained
	close func(context.Context)                     // flushes and closes the relay's own producer

	drained      func() bool             // see monitor.Progress.Drained
	describe     func(*monitor.Snapshot) // adds what only this kind of host reports
	reachesKafka func() bool

	opensConnections bool // the relay may keep a connection besides that of its session
	reverifies       bool // a standby repeats a verification that has succeeded
}
