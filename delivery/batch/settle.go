package batch

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/settle"
)

// Bounds of the exponential backoff for settling locked rows.
const (
	retryMin = 10 * time.Millisecond
	retryMax = 500 * time.Millisecond
)

// settleRows is the number of rows per statement.
const settleRows = 2000

// Settler marks or deletes published rows, and writes dead letters. See settle.Settler.
type Settler interface {
	Prepare(context.Context) error
	Settle(context.Context, []checkpoint.Pending, []settle.Outcome) ([]settle.Outcome, error)
	Reset()
}

// settle marks or deletes published rows; b is their batch, or nil. Locked rows go to p.Unsettled,
// which polls exclude.
func (p *Publisher) settle(ctx context.Context, rows []checkpoint.Pending, b *Batch) error {
	for part := range slices.Chunk(rows, settleRows) {
		if polled := p.table.Polled; polled != nil && p.Conn.Session.HasState {
			if err := polled.StorePolled(ctx, p.Conn.Conn, part); err != nil {
				return err
			}
		}

		requested := time.Now()
		limited, end := postgres.WithTimeout(ctx)
		outcomes, err := p.settler.Settle(limited, part, p.outcomes[:0])
		end()
		p.outcomes = outcomes
		if err != nil {
			return err
		}

		p.Conn.renewLease(requested)
		p.table.Outcomes.WarnIfMatchedByID(b == nil && p.InheritedIDs, part, outcomes)

		n := 0
		for i, row := range part {
			if outcomes[i] == settle.Invisible && p.table.Deps.Guarantee.AbandonsInvisible(time.Since(p.began)) {
				outcomes[i] = settle.Removed
			}

			// With RELAY_AFTER_PUBLISH=delete, a late statement of a former leader can remove a row too.
			deleted := outcomes[i] == settle.Removed && row.XID == 0 && b != nil && p.table.Marking.AfterPublish == checkpoint.Mark
			if deleted && p.table.Polled != nil {
				p.table.Polled.PolledRowDeleted()
			}

			done, err := p.table.Outcomes.Handle(row, outcomes[i], row.XID == 0)
			if err != nil {
				return err
			}

			if b != nil {
				if err := b.Window.Tracker.Settled(row.Token); err != nil {
					return err
				}
			}

			if done {
				n++
			} else {
				p.Unsettled = append(p.Unsettled, row)
			}
		}

		p.table.Deps.Metrics.Settled.Add(n)
		p.table.Settled.AddRows(n)
	}

	p.table.Locked.Store(int64(len(p.Unsettled)))
	if p.table.Deps.Guarantee.Transactional() {
		rows := slices.DeleteFunc(slices.Clone(p.Unsettled), func(row checkpoint.Pending) bool { return row.DeadLettered })
		p.Record.rows.Store(new(append(rows, p.AlsoListed...)))
	}

	return nil
}

// settleBatch settles the acknowledged and dead-lettered rows of a batch.
func (p *Publisher) settleBatch(ctx context.Context, b *Batch) error {
	answered := b.Window.Drained() // Kafka has answered for every row, so Save can ignore the tracker
	rows := b.Window.Tracker.Pending(nil, len(b.rows))
	if p.OnPublished != nil {
		if err := p.OnPublished(ctx, rows); err != nil {
			return err
		}
	}

	err := p.settle(ctx, rows, b)
	b.finished.Store(err == nil && answered)
	return err
}

// SettleAgain retries the rows that were locked.
func (p *Publisher) SettleAgain(ctx context.Context) error {
	rows := p.Unsettled
	if len(rows) == 0 {
		return nil
	}

	p.Unsettled = nil
	p.settler.Reset()

	if err := p.settle(ctx, rows, nil); err != nil {
		p.Unsettled = rows // settling a row twice is harmless
		return err
	}

	p.InheritedIDs = p.InheritedIDs && len(p.Unsettled) > 0
	if len(p.Unsettled) < len(rows) {
		p.backoff = retryMin
	}

	p.retryAt = time.Now().Add(p.backoff)
	p.backoff = min(2*p.backoff, retryMax)
	return nil
}

// WarnLocked logs, at most once a minute, that locked rows have stopped publishing.
func (p *Publisher) WarnLocked() {
	if !p.logged.Due("locked", time.Minute) {
		return
	}
	p.table.Deps.Log.Warn("publishing is blocked: another transaction has locked published rows or the dead-letter table", "table", p.query.Table.String(),
		"row", p.Unsettled[0].Row.ID(), "unsettled", len(p.Unsettled), "remedy", "end that transaction; see pg_stat_activity")
}

// RetryIn returns the time until SettleAgain is due.
func (p *Publisher) RetryIn() time.Duration { return time.Until(p.retryAt) }

// SettleWithin retries the locked rows until none is left or the limit has passed.
func (p *Publisher) SettleWithin(ctx context.Context, limit time.Duration) error {
	for began := time.Now(); len(p.Unsettled) > 0 && time.Since(began) <= limit; {
		if err := p.table.Waiter.Wait(ctx, p.RetryIn()); err != nil {
			return err
		}
		if err := p.SettleAgain(ctx); err != nil {
			return err
		}
	}
	return nil
}

// AwaitSettled waits until no published row is locked, and keeps the advisory lock meanwhile. A graceful shutdown does not
// end the wait, because the rows would be redelivered.
func (p *Publisher) AwaitSettled(abortCtx context.Context) error {
	for {
		err := p.SettleWithin(abortCtx, time.Second)
		if len(p.Unsettled) == 0 {
			return err
		}
		if err != nil {
			return delivery.Leaving(true, fmt.Errorf("wait for %d published rows that are locked: %w", len(p.Unsettled), err))
		}

		p.WarnLocked()
		if err := p.Conn.Ping(abortCtx); err != nil {
			return delivery.Leaving(true, fmt.Errorf("wait for %d published rows that are locked: %w", len(p.Unsettled), err))
		}
	}
}

// Finish returns the result of the publisher's work, which has ended with err. During a shutdown it first waits for
// the locked rows, which no later session would settle.
func (p *Publisher) Finish(stopCtx, abortCtx context.Context, err error) error {
	failed := delivery.IsUnconfirmed(err) || errors.Is(err, errUnverified)
	if len(p.Unsettled) > 0 && stopCtx.Err() != nil && !failed {
		p.table.Deps.Log.Info("stopping: waiting for rows that are locked", "unsettled", len(p.Unsettled))
		p.retryAt = time.Now()
		err = errors.Join(err, p.AwaitSettled(abortCtx))
	}
	return delivery.Leaving(len(p.Unsettled) > 0, err)
}
