package relay

import (
	"context"
	"time"

	"walrelay/internal/engine/delivery"
	"walrelay/internal/engine/monitor"
)

// host is the Host of a relay, and all else that differs between a dedicated and a pooled table. New
// selects it.
type host struct {
	delivery.Host
	polling delivery.Hosting

	// sessionContext derives a context that a session may use for its statements.
	sessionContext func(context.Context) (context.Context, context.CancelFunc)

	// interval returns the time between the runs of a periodic statement. notified is whether a
	// notification ends the wait.
	interval func(d time.Duration, notified bool) time.Duration

	monitors      []func(context.Context) // run until the relay has stopped
	runProducer   func(context.Context) error
	closeProducer func(context.Context)
	abort         func()

	published    func() int64
	drained      func() bool             // see monitor.Progress.Drained
	describe     func(*monitor.Snapshot) // adds the state of the producer
	reachesKafka func() bool

	opensConnections bool // the relay may keep a connection besides that of its session
}
