package polling

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/delivery/batch"
	"walrelay/postgres/settle"
	"walrelay/postgres/state"
)

// Snapshot publishes the remaining rows of an initial snapshot without changing the outbox. next
// returns the first unfinished chunk, or nil. It stops like Copy.
func (s *Source) Snapshot(stopCtx, abortCtx context.Context, from batch.Lender, next func(context.Context) (*state.SnapshotChunk, error)) error {
	chunk, err := next(stopCtx)
	if chunk == nil {
		return err
	}

	if err := s.outbox.CheckSnapshot(stopCtx, from.Conn, from.Info); err != nil {
		return err
	}

	locked, err := s.batches.Borrow(stopCtx, from)
	if err != nil {
		return fmt.Errorf("initial snapshot: %w", err)
	}

	settler := &snapshotSettler{settle.NewSettler(from.Conn, s.deps.Outbox.SettleTarget(from.Info), s.deps.DeadLetters.Buffer), from.Conn, chunk}
	q, rows := s.rowsByID(from.Info)
	p, err := batch.NewPublisher(stopCtx, locked, q, settler, rows)
	if err != nil {
		return err
	}
	defer s.finish(p, from.Info)

	s.deps.Log.Info("publishing the initial snapshot", "table", s.outbox.Table.String())
	began := time.Now()
	before := s.memory.Settled.Rows

	for settler.chunk != nil {
		if err := s.snapshotBatch(stopCtx, abortCtx, p, settler.chunk); err != nil {
			return err // not wrapped: that would freeze the text of a PoisonError before Remedy is set
		}
		settler.chunk, err = next(stopCtx)
		if err != nil {
			return err
		}
	}

	s.deps.Log.Info("initial snapshot published", "rows", s.memory.Settled.Rows-before, "took", time.Since(began).Round(time.Millisecond))
	return nil
}

// snapshotBatch publishes the next batch of a chunk.
func (s *Source) snapshotBatch(stopCtx, abortCtx context.Context, p *batch.Publisher, chunk *state.SnapshotChunk) error {
	b, err := p.PublishNext(stopCtx, abortCtx, []byte(chunk.IDs))
	if err != nil {
		return err
	}
	if b == nil {
		s.deps.Log.Warn("skipping rows of the initial snapshot that were deleted or are no longer pending", "row_ids", fmt.Sprintf("%.200s", chunk.IDs))
		return chunk.Clear(abortCtx, p.Conn.Conn)
	}

	err = p.AwaitSettled(abortCtx)
	if err == nil && s.deps.DeadLetters.Buffer.Stale() {
		return delivery.ErrBlockedKeysStale
	}

	return err
}

// snapshotSettler also removes settled rows from the stored list of remaining ids. It does both in
// one transaction, so that a crash leaves no row both on that list and dead-lettered.
type snapshotSettler struct {
	*settle.Settler
	conn  *pgx.Conn
	chunk *state.SnapshotChunk
}

// txAborted is the status of a connection whose transaction has failed.
const txAborted = 'E'

// errLockTimeout rolls back a transaction that a lock timeout has aborted, which the Settler reports only as locked rows.
var errLockTimeout = errors.New("the dead-letter table is locked")

func (s *snapshotSettler) Settle(ctx context.Context, rows []checkpoint.Pending, outcomes []settle.Outcome) ([]settle.Outcome, error) {
	err := pgx.BeginFunc(ctx, s.conn, func(pgx.Tx) (err error) {
		outcomes, err = s.Settler.Settle(ctx, rows, outcomes)
		if err != nil {
			return err
		}
		if s.conn.PgConn().TxStatus() == txAborted {
			return errLockTimeout
		}

		var settled []checkpoint.Pending
		for i, outcome := range outcomes {
			if outcome != settle.Locked {
				settled = append(settled, rows[i])
			}
		}
		return s.chunk.Remove(ctx, s.conn, settled)
	})
	if !errors.Is(err, errLockTimeout) {
		return outcomes, err
	}

	for i := range outcomes { // the list still has all of them
		outcomes[i] = settle.Locked
	}
	return outcomes, nil
}
