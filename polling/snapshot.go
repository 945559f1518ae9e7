package polling

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/engine/delivery"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
)

// Snapshot publishes the remaining rows of an initial snapshot without changing the outbox. next
// returns the first unfinished chunk, or nil. See Copy for the other parameters.
func (s *Source) Snapshot(stopCtx, abortCtx context.Context, conn *pgx.Conn, v table.Info, next func(context.Context) (*state.SnapshotChunk, error), lock func(context.Context) error) error {
	chunk, err := next(stopCtx)
	if chunk == nil {
		return err
	}
	if err := s.Outbox.CheckSnapshot(stopCtx, conn, v); err != nil {
		return err
	}
	x, err := s.borrow(stopCtx, conn, v.TableOID, lock)
	if err != nil {
		return fmt.Errorf("initial snapshot: %w", err)
	}
	settler := checkpoint.NewSettler(conn, s.configuredOutbox().SettleTarget(v), s.Shared.DeadLetters.Buffer)
	if err := x.prepareQuery(stopCtx, pendingRows(x.outbox, v, true), v.Columns, v.Model.DecoderOptions, copyName, settler); err != nil {
		return err
	}
	defer x.finish()
	x.log.Info("publishing the initial snapshot", "table", x.outbox.Table.String())
	before := s.carried.settled
	for chunk != nil {
		if err = x.snapshotBatch(stopCtx, abortCtx, chunk); err == nil {
			chunk, err = next(stopCtx)
		}
		if err != nil {
			return err // not wrapped: that would freeze the text of a PoisonError before Remedy is set
		}
	}
	x.log.Info("initial snapshot published", "rows", s.carried.settled-before, "took", time.Since(x.began).Round(time.Millisecond))
	return nil
}

// snapshotBatch publishes the next batch of a chunk.
func (x *session) snapshotBatch(stopCtx, abortCtx context.Context, chunk *state.SnapshotChunk) error {
	x.chunk, x.statement.filter = chunk, []byte(chunk.IDs)
	found, err := x.copyBatch(stopCtx, abortCtx)
	if err != nil {
		return err
	}
	if !found {
		x.log.Warn("skipping rows of the initial snapshot that were deleted or are no longer pending", "row_ids", fmt.Sprintf("%.200s", chunk.IDs))
		return chunk.Clear(abortCtx, x.conn)
	}
	if err = x.awaitSettled(stopCtx, abortCtx); err == nil && x.shared.DeadLetters.Buffer.Stale() {
		return delivery.ErrBlockedKeysStale
	}
	return err
}

// runSettler settles rows. During an initial snapshot it also removes them from the stored list of
// remaining ids, in the same transaction, so that a crash leaves no row both on that list and
// dead-lettered.
func (x *session) runSettler(ctx context.Context, rows []checkpoint.Pending) (outcomes []checkpoint.Outcome, err error) {
	if x.chunk == nil {
		return x.settler.Settle(ctx, rows, x.outcomes[:0])
	}
	err = pgx.BeginFunc(ctx, x.conn, func(pgx.Tx) (err error) {
		if outcomes, err = x.settler.Settle(ctx, rows, x.outcomes[:0]); err != nil {
			return err
		}
		var settled []checkpoint.Pending
		for i, outcome := range outcomes {
			if outcome != checkpoint.Locked {
				settled = append(settled, rows[i])
			}
		}
		return x.chunk.Remove(ctx, x.conn, settled)
	})
	return outcomes, err
}
