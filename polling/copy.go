package polling

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/table"
)

// lockedLimit is how long Copy waits for locks on published rows. New events are delayed meanwhile.
const lockedLimit = time.Second

// ErrLocked means that Copy could not settle all the rows that it published. This process remembers
// them and does not publish them again.
var ErrLocked = errors.New("cannot mark or delete published rows: another transaction has locked them")

// Copy publishes and settles the pending rows with the given ids before a stream starts. The ids
// must be in publishing order. All queries use conn. Another connection holds the advisory lock;
// lock verifies it every few seconds, and Copy stops producing if that fails.
//
// If stopCtx is cancelled, Copy stops between two rows and returns an error.
func (s *Source) Copy(stopCtx, abortCtx context.Context, conn *pgx.Conn, v table.Info, rows []string, lock func(context.Context) error) error {
	x, err := s.borrow(stopCtx, conn, v.TableOID, lock)
	if err != nil {
		return fmt.Errorf("copy: %w", err)
	}
	if err := x.prepare(stopCtx, v, copyName); err != nil {
		return err
	}
	defer x.finish()
	if err := x.settleAgain(abortCtx); err != nil {
		return err
	}
	// Send the ids in chunks to keep the array parameter small.
	for len(rows) > 0 {
		n := min(len(rows), s.cfg.BatchRows)
		x.statement.filter, rows = arrayLiteral(rows[:n]), rows[n:]
		for more := true; more; {
			var err error
			if more, err = x.copyBatch(stopCtx, abortCtx); err != nil {
				return err // not wrapped: that would freeze the text of a PoisonError before Remedy is set
			}
		}
	}
	if err := x.settleLocked(abortCtx); err != nil {
		return fmt.Errorf("copy: %w", err)
	}
	return x.ping(abortCtx) // report success only if the lock is still held
}

// borrow returns a session on the caller's connection. lock verifies the advisory lock if another
// connection holds it, and is nil otherwise.
func (s *Source) borrow(ctx context.Context, conn *pgx.Conn, table uint32, lock func(context.Context) error) (*session, error) {
	x := &session{source: s, record: &s.record, outbox: &s.Outbox, shared: s.Shared, log: s.Shared.Log, conn: conn, notices: new(notices), table: table, notListening: true, lock: lock}
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	return x, conn.QueryRow(ctx, "/* walrelay:pid */ SELECT pg_backend_pid()").Scan(&x.pid)
}

// settleLocked retries locked rows for up to lockedLimit.
func (x *session) settleLocked(ctx context.Context) error {
	for deadline := time.Now().Add(lockedLimit); len(x.unsettled) > 0; {
		if time.Now().After(deadline) {
			return ErrLocked
		}
		if err := postgres.Sleep(ctx, time.Until(x.retryAt)); err != nil {
			return err
		}
		if err := x.settleAgain(ctx); err != nil {
			return err
		}
	}
	return nil
}

// copyBatch reads, publishes and settles one batch. more is false if there were no rows.
func (x *session) copyBatch(stopCtx, abortCtx context.Context) (more bool, err error) {
	if time.Since(x.verifiedAt) >= pingEvery {
		if err := x.ping(abortCtx); err != nil {
			return false, err
		}
	}
	if stopCtx.Err() != nil {
		return false, stopCtx.Err()
	}
	b, _, err := x.poll(abortCtx)
	if err == nil && b != nil && x.lock != nil {
		err = x.ping(abortCtx) // a new leader may have published these rows since the read
	}
	if err != nil || b == nil {
		return false, err
	}
	x.source.update(func(st *State) { st.batch = b })
	err = x.publish(b, stopCtx, abortCtx)
	if x.conn.IsClosed() || abortCtx.Err() != nil {
		return false, errors.Join(err, abortCtx.Err())
	}
	if err = errors.Join(err, x.settleBatch(abortCtx, b)); err == nil && b.stuck {
		err = x.waitFor(b, abortCtx, func() bool { return false }, stopCtx.Done(), x.shared.Publisher.Wake())
	}
	return true, err
}
