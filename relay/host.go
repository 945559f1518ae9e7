package relay

import (
	"context"
	"time"

	"walrelay/delivery"
	"walrelay/polling"
	"walrelay/polling/pool"
	"walrelay/sink"
	"walrelay/sink/clusterid"
)

// host runs the sessions of a table that either has its own connection and producer, or uses those of a pool's worker.
type host interface {
	polling.Host

	// Stretch returns the time between the runs of a periodic statement. notified is whether a notification ends the wait.
	Stretch(d time.Duration, notified bool) time.Duration

	// sessionContext derives a context that a session may use for its statements.
	sessionContext(context.Context) (context.Context, context.CancelFunc)

	run(ctx, abortCtx context.Context) error // until the last session has drained
	closeProducer(context.Context)           // flushes and closes the relay's own producer
}

// producer is a relay's access to Kafka. The tables of a pool share the sink, and each have their own records.
type producer struct {
	sink    *sink.Producer
	records delivery.Records
	cluster *clusterid.Watcher
}

// pooled is the host of a table in a pool.
type pooled struct{ *pool.Table }

func (p pooled) sessionContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return p.BetweenTurns(ctx)
}

func (p pooled) run(ctx, abortCtx context.Context) error {
	p.EnforceAbort(ctx, abortCtx)
	return nil
}

func (pooled) closeProducer(context.Context) {}
