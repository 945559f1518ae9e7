package replication

import (
	"context"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/engine/delivery"
	"walrelay/internal/store/table"
)

// The first leader with mark after one with keep marks what it streams, and also the rows that keep has published. It
// finds those as the reconciliation scan finds missed rows: they are still pending although the stream is settled
// past a later fence. Without a gap, the slot has delivered them, so they are on Kafka or dead-lettered.
//
// Once none is left, the session stores the new setting and restarts. That write follows the marks in the WAL, so no
// failover can preserve it without them. A crash or another leader before it only repeats the work.

// markKeptRows replaces the reconciliation scan in a session that leaves keep. It returns when ctx is cancelled, or
// when it has requested the restart.
func (x *settling) markKeptRows(ctx context.Context) {
	x.log.Info("changing from RELAY_AFTER_PUBLISH=keep: marking the rows that are already published")
	w := &sweep{session: x, position: &sweepPosition{rows: table.RangeRows, fullPass: true}}
	for lastError := ""; ; {
		err := w.markAll(ctx)
		switch {
		case err == nil:
			x.log.Info("the change from RELAY_AFTER_PUBLISH=keep is complete")
			x.requestRestart(delivery.ErrKeptRowsMarked)
			return
		case ctx.Err() == nil && err.Error() != lastError:
			lastError = err.Error()
			x.log.Warn("the rows that keep has published cannot be marked yet: streaming continues", "error", err)
		}
		if postgres.Sleep(ctx, monitorInterval) != nil {
			return
		}
	}
}

// markAll returns nil once every row that keep has published is marked, and the new setting is stored.
func (w *sweep) markAll(ctx context.Context) error {
	x := w.session
	conn, err := x.connectSameServer(ctx)
	if err != nil {
		return err
	}
	defer postgres.Close(conn.PgConn())
	if err := x.source.keeper.AwaitWriters(ctx, conn); err != nil { // keep may have streamed a commit that is not visible yet
		return err
	}
	for {
		seen, _, err := w.scan(ctx, conn)
		if err != nil {
			return err
		}
		if err := w.awaitFence(ctx, conn); err != nil {
			return err
		}
		kept, err := x.outbox.StillPending(ctx, conn, x.info, seen)
		if err != nil {
			return err
		}
		if err := x.awaitServerCheck(ctx); err != nil { // a gap may be why these rows are pending
			return err
		}
		marked, err := x.outbox.MarkUnlocked(ctx, conn, x.info, kept)
		if err != nil {
			return err
		}
		if len(seen) < sweepRows && marked >= len(kept) {
			return x.storeMark(ctx, conn)
		}
	}
}

// storeMark is not interrupted by the end of the session, so that a change that is stored is also logged.
func (x *settling) storeMark(ctx context.Context, conn *pgx.Conn) error {
	ctx, done := context.WithTimeout(context.WithoutCancel(ctx), finalTimeout)
	defer done()
	return x.source.stateTable.LeaveKeep(ctx, conn, x.info, x.origin.pid)
}

// awaitServerCheck waits until a check of the slot and the publication that began after the call has found no gap.
func (x *settling) awaitServerCheck(ctx context.Context) error {
	for {
		trusted := make(chan bool, 1)
		x.checkRequest.Store(&trusted)
		select {
		case <-ctx.Done():
			return ctx.Err()
		case ok := <-trusted:
			if ok {
				return nil
			}
		}
	}
}
