package retry

import (
	"context"
	"fmt"
	"time"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/delivery/batch"
	"walrelay/internal/pgarray"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/statement"
	"walrelay/sink/topicdelay"
)

// pendingLimit is how long a background retry waits for the outbox rows of a batch to be settled.
const pendingLimit = 30 * time.Second

// backgroundRetry implements delivery.BackgroundRetry on a connection of its own, or that of its pooled table.
type backgroundRetry struct {
	retrier *Retrier
	lender  batch.Lender // the session; its connection is not used
	schema  deadletter.Schema
	paused  []string
	fewRows bool // the dead letters exceed one batch only in bytes

	conn         *batch.LockedConn // nil before the first step
	pass         *retryPass
	began        time.Time
	published    uint64
	waitingSince time.Time // zero unless the next batch has pending outbox rows
}

// startBackgroundRetry leaves the publishable dead letters to a background retry if they exceed one
// batch, and reports whether it did. The remainder of a background retry never starts another, or a busy
// topic could stay diverted forever.
//
// It replaces a background discard, which the session after the retry starts again.
func (rt *Retrier) startBackgroundRetry(ctx context.Context, conn *batch.LockedConn, r *backgroundRetry, topics []string, rows int) (bool, error) {
	remainder := rt.remainder
	rt.remainder = false
	if remainder || !rt.deps.DeadLetters.Diversion.AllowsBackgroundRetry(r.lender.Session) || rows <= 1 {
		return false, nil
	}

	r.fewRows = rows <= rt.batches.MaxRows
	if r.fewRows {
		fits, err := r.fitsOneBatch(ctx, conn, rows)
		if err != nil {
			return false, err
		}
		if fits {
			return false, nil
		}
	}

	rt.deps.Log.Info("publishing dead letters in the background: new rows of their topics are queued after them", "rows", rows,
		"topics", topicdelay.First(topics), "topic_count", len(topics))
	rt.deps.DeadLetters.Diversion.StartBackgroundRetry(r, topics)
	return true, nil
}

// fitsOneBatch reads the first batch, because the stored size of compressed rows says little about their text.
func (r *backgroundRetry) fitsOneBatch(ctx context.Context, conn *batch.LockedConn, rows int) (bool, error) {
	reader, err := batch.NewReader(ctx, conn, r.retrier.selectPublishable(r.lender.Info, r.schema))
	if err != nil {
		return false, err
	}

	b, err := reader.Read(ctx, pgarray.Literal(r.paused))
	if err != nil {
		return false, err
	}
	return b == nil || !b.More || b.Len() >= rows, nil
}

func (r *backgroundRetry) Step(stopCtx, abortCtx context.Context, host delivery.RetryHost) (delivery.RetryStatus, error) {
	err := r.open(abortCtx, host)
	if err != nil && r.conn == nil && r.fewRows && abortCtx.Err() == nil {
		r.retrier.deps.Log.Warn("no further connection is available: other topics wait until the dead letters are published", "error", err)
		r.retrier.remainder = true
		return delivery.RetryFinished, nil
	}
	if err != nil {
		return 0, fmt.Errorf("retry dead letters: %w", err)
	}

	rt := r.retrier
	p := r.pass.publisher
	p.Record = new(batch.Record)
	p.AlsoListed = host.Record.Unsettled
	p.Record.Restore(host.Record)

	before := rt.batches.Settled.Rows
	status, err := r.publishBatch(stopCtx, abortCtx)
	if err != nil {
		return 0, fmt.Errorf("retry dead letters: %w", err)
	}

	published := rt.batches.Settled.Rows - before
	rt.deps.DeadLetters.SetRows(rt.deps.DeadLetters.Rows() - int(published))

	r.published += published
	if status == delivery.RetryFinished {
		rt.remainder = true
		rt.logPublished(r.published, r.began)
	}

	return status, nil
}

func (r *backgroundRetry) open(ctx context.Context, host delivery.RetryHost) error {
	if r.conn != nil {
		return nil
	}

	conn, err := host.Connect(ctx)
	if err != nil {
		return err
	}

	lock := func(ctx context.Context) error { return host.VerifyLock(ctx, conn) }
	r.conn, err = r.retrier.batches.Borrow(ctx, batch.Lender{Session: r.lender.Session, Conn: conn, VerifyLock: lock})
	if err != nil {
		return err
	}

	r.pass, err = r.retrier.newRetryPass(ctx, r.conn, r.lender.Info, r.schema)
	return err
}

func (r *backgroundRetry) Close() {
	if r.conn != nil && !statement.IsShared(r.conn.Conn) {
		postgres.Close(r.conn.PgConn())
		r.conn = nil
	}
}

func (r *backgroundRetry) publishBatch(stopCtx, abortCtx context.Context) (delivery.RetryStatus, error) {
	p := r.pass.publisher
	b, err := p.Read(abortCtx, pgarray.Literal(r.paused))
	if err != nil {
		return delivery.RetryFinished, err
	}
	if b == nil {
		return delivery.RetryFinished, nil
	}

	pending, err := r.hasPendingOutboxRows(abortCtx, b)
	if err != nil {
		return r.postpone(), err
	}
	if pending {
		return r.postpone(), nil
	}

	r.waitingSince = time.Time{}
	if err := r.pass.finishBatch(abortCtx, p.Publish(stopCtx, abortCtx, b)); err != nil {
		return 0, err
	}

	// The host's next checkpoint record does not list this batch, so it must be settled first.
	err = p.AwaitSettled(abortCtx)
	switch {
	case b.Window.WithdrewRejected():
		return delivery.RetryAdvanced, err
	case b.Stuck && !b.Waited:
		return delivery.RetryWaiting, err
	case b.More || b.Deferred():
		return delivery.RetryAdvanced, err
	default:
		return delivery.RetryFinished, err
	}
}

// postpone waits for pending outbox rows up to pendingLimit. After that it leaves the backlog to the
// start of the next session, which can publish such dead letters because it reads no rows meanwhile.
func (r *backgroundRetry) postpone() delivery.RetryStatus {
	if r.waitingSince.IsZero() {
		r.waitingSince = time.Now()
	}
	if time.Since(r.waitingSince) < pendingLimit {
		return delivery.RetryWaiting
	}

	r.retrier.deps.Log.Warn("the outbox rows of dead letters are still pending: other topics wait until the remaining dead letters are published",
		"possible_cause", "another transaction has locked the rows; see pg_stat_activity")
	return delivery.RetryFinished
}

// hasPendingOutboxRows reports whether the outbox row of a dead letter in the batch may be pending.
// The host could read that row after its dead letter is published, and would queue it again.
func (r *backgroundRetry) hasPendingOutboxRows(ctx context.Context, b *batch.Batch) (bool, error) {
	if r.retrier.deps.Outbox.AfterPublish == checkpoint.Keep && !r.lender.Polls() {
		return false, nil // such a stream settles no rows, and never reopens a dead letter
	}

	pending, err := r.pass.pendingOutboxRows(ctx, b.PeekRows(r.schema.RowOf))
	if postgres.IsLockTimeout(err) {
		return true, nil
	}

	return len(pending) > 0, err
}
