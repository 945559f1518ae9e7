package retry

import (
	"context"
	"time"

	"walrelay/delivery/batch"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/table"
)

// purgeRetryDelay is long, because publishing waits for a purge that times out.
const purgeRetryDelay = time.Hour

// purge deletes expired dead letters. Unlike the other steps of a session's start, it protects neither delivery nor
// order, so its failure is only logged. It returns an error if the session cannot continue.
func (rt *Retrier) purge(ctx context.Context, locked *batch.LockedConn, info table.Info, schema deadletter.Schema, survey deadletter.Survey) error {
	store := deadletter.For(rt.deps.Outbox)
	return survey.Each(ctx, survey.With(deadletter.ExpiredRows), func(r deadletter.Range) error {
		if time.Now().Before(rt.nextPurge) {
			return nil
		}
		err := store.Purge(ctx, locked.Conn, info, schema, r)
		if err == nil || ctx.Err() != nil {
			return err
		}

		rt.nextPurge = time.Now().Add(purgeRetryDelay)
		rt.deps.Log.Warn("completed dead letters could not be deleted: publishing continues", "error", err, "retry_after", purgeRetryDelay)
		return locked.Ping(ctx)
	})
}
