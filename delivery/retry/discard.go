package retry

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/delivery/batch"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/statement"
	"walrelay/postgres/table"
)

// discard applies discard requests, one range at a time. As a delivery.BackgroundRetry, it does that while the session reads rows.
// It need not divert a topic, because the session keeps the keys blocked, and the next one publishes the rows that waited.
type discard struct {
	deps   *delivery.Deps
	slow   *bool // Retrier.slowDiscard
	info   table.Info
	schema deadletter.Schema

	ranges []deadletter.Range // that remain for Step
	conn   *pgx.Conn          // nil before the first step
	rows   int                // discarded so far
}

// applyDiscards applies the discard requests, or leaves many of them to the session. It does not do the latter if their keys
// could keep the session from starting.
func (rt *Retrier) applyDiscards(ctx context.Context, from batch.Lender, schema deadletter.Schema, survey deadletter.Survey) error {
	deadLetters := rt.deps.DeadLetters
	d := &discard{deps: rt.deps, slow: &rt.slowDiscard, info: from.Info, schema: schema, ranges: survey.With(deadletter.DiscardRequests)}
	rows := survey.Count(deadletter.DiscardRequests)
	if rows == 0 {
		rt.slowDiscard = false // another leader may have finished it
	}

	keysFit := !deadLetters.Buffer.BlocksKeys() || survey.Count(deadletter.OpenRows) <= int(deadLetters.KeyLimit)
	if rows > deadletter.RangeRows && keysFit && deadLetters.Diversion.AllowsBackgroundRetry(from.Session) {
		rt.deps.Log.Info("discarding dead letters in the background: their keys stay blocked meanwhile", "rows", rows)
		deadLetters.Diversion.StartBackgroundRetry(d, nil)
		return nil
	}

	defer d.Close()
	return survey.Each(ctx, d.ranges, func(r deadletter.Range) error { return d.apply(ctx, from.Conn, r) })
}

func (d *discard) apply(ctx context.Context, conn *pgx.Conn, r deadletter.Range) error {
	store := deadletter.For(d.deps.Outbox)
	if d.deps.Outbox.AfterPublish == checkpoint.Mark {
		if err := d.removeOutboxRows(ctx, store, conn, r); err != nil {
			return err
		}
	}

	rows, err := store.CompleteDiscards(ctx, conn, d.schema, r)
	if err != nil {
		return err
	}
	d.rows += rows
	if r == d.ranges[len(d.ranges)-1] {
		*d.slow = false
	}
	return nil
}

// removeOutboxRows deletes the outbox rows of a range. Once that has been too slow, the rest of the discard only marks them.
func (d *discard) removeOutboxRows(ctx context.Context, store deadletter.Store, conn *pgx.Conn, r deadletter.Range) error {
	if !*d.slow {
		err := store.DeleteDiscardedRows(ctx, conn, d.info, d.schema, r)
		if !errors.Is(err, deadletter.ErrSlowDelete) {
			return err
		}
		*d.slow = true

		fix := "index the foreign keys that refer to the outbox, or speed up its DELETE triggers"
		if !d.info.HasPublishedAt {
			fix += "; then delete the rows, because they look published"
		}
		d.deps.Log.Warn("the outbox rows of discarded dead letters remain, because deleting them takes too long", "error", err, "remedy", fix)
	}
	return store.MarkDiscardedRows(ctx, conn, d.info, d.schema, r)
}

func (d *discard) Step(_, abortCtx context.Context, host delivery.RetryHost) (_ delivery.RetryStatus, err error) {
	if len(d.ranges) == 0 {
		return delivery.RetryFinished, nil
	}

	if d.conn == nil {
		d.conn, err = host.Connect(abortCtx)
		if err != nil {
			return 0, fmt.Errorf("discard dead letters: %w", err)
		}
	}

	limited, done := postgres.WithTimeout(abortCtx)
	defer done()

	if err := host.VerifyLock(limited, d.conn); err != nil {
		return 0, fmt.Errorf("discard dead letters: %w", err)
	}

	deadLetters := d.deps.DeadLetters
	before := d.rows
	if err := d.apply(abortCtx, d.conn, d.ranges[0]); err != nil {
		return 0, err
	}
	deadLetters.SetRows(deadLetters.Rows() - (d.rows - before))
	d.ranges = d.ranges[1:]
	return delivery.RetryAdvanced, nil
}

func (d *discard) Close() {
	if d.rows > 0 {
		d.deps.Log.Warn("discarded dead letters on request: they will not be published", "rows", d.rows)
		d.rows = 0
	}
	if d.conn != nil && !statement.IsShared(d.conn) {
		postgres.Close(d.conn.PgConn())
		d.conn = nil
	}
}
