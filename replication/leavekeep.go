package replication

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/engine/delivery"
	"walrelay/internal/store/leader"
	"walrelay/internal/store/table"
)

// The first leader with mark after one with keep marks what it streams, and also the rows that keep has published. It
// finds those as the reconciliation scan finds missed rows: they are still pending although the stream is settled
// past a later fence. Without a gap, the slot has delivered them, so they are on Kafka or dead-lettered.
//
// Once none is left, the session restarts, and the next one stores the new setting while it holds the advisory lock.
// A crash or another leader in between only repeats the work.

// markKeptRows replaces the reconciliation scan in a session that leaves keep. It returns when ctx is cancelled, or
// when it has requested the restart.
func (x *settling) markKeptRows(ctx context.Context) {
	x.log.Info("changing from RELAY_AFTER_PUBLISH=keep: marking the rows that are already published")
	w := &sweep{session: x, position: &sweepPosition{rows: table.RangeRows, fullPass: true}}
	for lastError := ""; ; {
		err := w.markAll(ctx)
		switch {
		case err == nil:
			x.source.next.keptMarked = x.origin.serverStarted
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

// markAll returns nil once every row that keep has published is marked.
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
		if err != nil || len(seen) < sweepRows && marked >= len(kept) {
			return err
		}
	}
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

// awaitOwnRelease gives the walsender of the session that marked the rows up to a second to release the lock. If this
// relay became a standby instead, another would take over and repeat the work, and the two could alternate forever.
func (s *Source) awaitOwnRelease(ctx context.Context, probe *leader.Lock) {
	for attempt := 0; attempt < 100 && !s.next.keptMarked.IsZero(); attempt++ {
		if free, err := probe.IsFree(ctx); free || err != nil || postgres.Sleep(ctx, 10*time.Millisecond) != nil {
			return // the caller meets the same error
		}
	}
}

// KeptRowsMarked reports whether an earlier session of this process has marked all rows that keep has published. That is
// void if another relay has been the leader since, or if PostgreSQL has restarted and may have lost those updates.
func (s *Source) KeptRowsMarked(ctx context.Context, conn *pgx.Conn, v table.Info) (bool, error) {
	if s.next.keptMarked.IsZero() {
		return false, nil
	}
	started, _, err := postgres.StartTimeAndLSN(ctx, conn)
	if err != nil {
		return false, err
	}
	progress, err := s.stateTable.ReadProgress(ctx, conn, v, s.keeper.StreamName())
	if err != nil {
		return false, err
	}
	marked := started.Equal(s.next.keptMarked) && progress.Process == s.keeper.Process()
	s.next.keptMarked = time.Time{}
	return marked, nil
}
