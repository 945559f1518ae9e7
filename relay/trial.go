package relay

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/postgres/state"
)

const (
	trialInterval    = 5 * time.Minute // between renewals, well within the hour after which a trial is abandoned
	lastRenewalLimit = 2 * time.Second // for which a renewal can delay a shutdown; a streaming relay tries twice
)

// trial keeps the state.Trial of a first start current. It is safe for concurrent use.
type trial struct {
	deps      *delivery.Deps
	queries   queries
	open      *atomic.Bool // admission.Tables.InTrial
	renewedAt atomic.Int64 // Unix seconds
}

// update ends the state.Trial once the relay has published, and until then renews it if that is due.
func (t *trial) update(ctx context.Context) {
	published := t.deps.Metrics.Settled.Load() > 0 || t.deps.Outbox.AfterPublish == checkpoint.Keep // keep settles nothing
	due := published || time.Since(time.Unix(t.renewedAt.Load(), 0)) > trialInterval
	if !due || !t.open.Load() {
		return
	}

	err := t.queries.withConn(ctx, func(conn *pgx.Conn) error {
		if published {
			err := state.TrialOf(t.deps.Outbox).End(ctx, conn)
			t.open.Store(err != nil)
			return err
		}

		open, err := state.TrialOf(t.deps.Outbox).Renew(ctx, conn)
		t.open.Store(open || err != nil)
		return err
	})
	if err != nil { // the session reports connection failures
		t.deps.Log.Debug("cannot record the progress of the first start", "error", err)
		return
	}
	t.renewedAt.Store(time.Now().Unix())
}

// updateBeforeStop is update with a short timeout, which includes the time to connect.
func (t *trial) updateBeforeStop(ctx context.Context) {
	ctx, done := context.WithTimeout(ctx, lastRenewalLimit)
	defer done()

	t.update(ctx)
}
