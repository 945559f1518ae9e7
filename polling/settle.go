package polling

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"walrelay/checkpoint"
	"walrelay/internal/conn/postgres"
)

// settle marks or deletes published rows; b is their batch, or nil. Locked rows go to x.unsettled,
// which polls exclude.
func (x *session) settle(ctx context.Context, rows []checkpoint.Pending, b *batch) error {
	for part := range slices.Chunk(rows, settleBatch) {
		if store := x.shared.StorePolled; store != nil {
			if err := store(ctx, x.conn, part); err != nil {
				return err
			}
		}
		requested := time.Now()
		limited, end := postgres.WithTimeout(ctx)
		outcomes, err := x.runSettler(limited, part)
		end()
		x.outcomes = outcomes
		if err != nil {
			return err
		}
		x.renewLease(requested)
		x.shared.WarnIfMatchedByID(b == nil && x.inheritedIDs, part, outcomes)
		if err := x.trackOutboxRows(ctx, part); err != nil {
			return err
		}
		n := 0
		for i, p := range part {
			if outcomes[i] == checkpoint.Invisible && x.shared.Guarantee.AbandonsInvisible(time.Since(x.began)) {
				outcomes[i] = checkpoint.Removed
			}
			done, err := x.shared.HandleOutcome(p, outcomes[i], p.XID == 0)
			if err == nil && b != nil {
				err = b.window.Tracker.Settled(p.Token)
			}
			if err != nil {
				return err
			}
			if done {
				n++
			} else {
				x.unsettled = append(x.unsettled, p)
			}
		}
		x.shared.Metrics.Settled.Add(float64(n))
		x.source.carried.settled += uint64(n)
	}
	x.source.update(func(st *State) { st.unsettled = len(x.unsettled) })
	x.updateRecord()
	return nil
}

// settleBatch settles the acknowledged and dead-lettered rows of a batch.
func (x *session) settleBatch(ctx context.Context, b *batch) error {
	answered := b.window.Drained() // Kafka has answered for every row, so Save can ignore the tracker
	err := x.settle(ctx, b.window.Tracker.Pending(nil, len(b.rows)), b)
	b.finished.Store(err == nil && answered)
	return err
}

// settleAgain retries the rows that were locked.
func (x *session) settleAgain(ctx context.Context) error {
	rows := x.unsettled
	if len(rows) == 0 {
		return nil
	}
	x.unsettled = nil
	x.settler.Reset()
	if err := x.settle(ctx, rows, nil); err != nil {
		x.unsettled = rows // settling a row twice is harmless
		return err
	}
	x.inheritedIDs = x.inheritedIDs && len(x.unsettled) > 0
	if len(x.unsettled) < len(rows) {
		x.backoff = retryMin
	}
	x.retryAt, x.backoff = time.Now().Add(x.backoff), min(2*x.backoff, retryMax)
	return nil
}

// warnLocked logs, at most once a minute, that locked rows have stopped publishing.
func (x *session) warnLocked() {
	if time.Since(x.warned) < time.Minute {
		return
	}
	x.warned = time.Now()
	x.log.Warn("publishing is blocked: another transaction has locked published rows", "table", x.statement.from.table.String(),
		"row", x.unsettled[0].Row.ID(), "unsettled", len(x.unsettled), "remedy", "end that transaction; see pg_stat_activity")
}

// awaitSettled waits until no published row is locked, and keeps the advisory lock meanwhile.
func (x *session) awaitSettled(stopCtx, abortCtx context.Context) error {
	for {
		if err := x.settleLocked(abortCtx); !errors.Is(err, ErrLocked) {
			return err
		}
		x.warnLocked()
		if err := errors.Join(stopCtx.Err(), x.ping(abortCtx)); err != nil {
			return err
		}
	}
}

// settleRemaining waits for locked rows during a graceful shutdown, to avoid their redelivery.
func (x *session) settleRemaining(abortCtx context.Context) error {
	if len(x.unsettled) > 0 {
		x.log.Info("stopping: waiting for rows that are locked", "unsettled", len(x.unsettled))
	}
	for len(x.unsettled) > 0 {
		if err := x.settleAgain(abortCtx); err != nil {
			return err
		}
		if len(x.unsettled) == 0 {
			break
		}
		if err := postgres.Sleep(abortCtx, time.Until(x.retryAt)); err != nil {
			return fmt.Errorf("cannot mark or delete %d published rows because they are locked: they are redelivered after the next start", len(x.unsettled))
		}
	}
	return nil
}
