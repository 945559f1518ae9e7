package replication

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"walrelay/checkpoint"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/leader"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
)

// Opening is a session that holds the advisory lock and has a slot, but does not stream yet. The
// caller first publishes from the table any rows that the stream will not deliver.
type Opening struct {
	startup  *startup
	lock     *leader.Lock // held on startup.repl
	snapshot string       // the pg_snapshot in which Rows listed the pending rows
}

// Open waits to become the leader, prepares the slot and determines where to resume. The caller
// must close the result.
func (s *Source) Open(ctx context.Context) (_ *Opening, err error) {
	s.setPhase(PhaseConnecting)
	o := &Opening{startup: &startup{session: &session{source: s, outbox: &s.Outbox, shared: s.Shared, log: s.Shared.Log}}}
	defer func() {
		if err != nil {
			o.Close()
		}
	}()
	x := o.startup
	db := s.Outbox.Database.Copy()
	db.OnNotification = func(_ *pgconn.PgConn, n *pgconn.Notification) {
		x.notified = x.notified || table.IsRequest(n)
	}
	x.sql, err = postgres.Connect(ctx, db, 0)
	if err != nil {
		return nil, err
	}
	x.info, err = s.inspect(ctx, x.sql)
	if err != nil {
		return nil, err
	}
	x.repl, o.lock, err = s.acquireLeadership(ctx, x.sql, x.info.TableOID)
	if err != nil {
		return nil, err
	}
	s.polled.generation.Store(uint32(x.info.IDGeneration.Value))
	x.guarded, x.stopGuard = postgres.Every(ctx, monitorInterval, func(guarding context.Context) error {
		if !x.hasSlot.Load() {
			return nil
		}
		// One slow query on the other connection could let the lock time out. stopGuard must not cancel
		// the ping, which would close its connection.
		if _, err := postgres.PingIfIdle(ctx, x.repl, leader.PingInterval); err != nil {
			return fmt.Errorf("ping PostgreSQL: %w", err)
		}
		return o.checkIdleSlot(guarding)
	})
	if err := s.Shared.Lease.Hold(x.guarded, o.lock, leader.PingInterval, o.prepareSlot); err != nil {
		return nil, cmp.Or(x.stopGuard(), err)
	}
	return o, nil
}

// prepareSlot runs the steps of Open that can leave the lock's connection idle for a long time.
func (o *Opening) prepareSlot(ctx context.Context) error {
	x, s := o.startup, o.startup.source
	var identified errgroup.Group
	identified.Go(func() error { return o.identifyServer(ctx) })
	admission, err := s.Shared.Tables.Ensure(ctx, x.sql, x.info)
	if err := cmp.Or(identified.Wait(), err); err != nil {
		return err
	}
	x.admission = admission
	if err := s.Outbox.DryRunOne(ctx, x.sql, x.info); err != nil {
		return err
	}
	if err := s.Outbox.CheckMessages(ctx, x.sql, x.info); err != nil {
		return err
	}
	if err := x.ensure(ctx); err != nil {
		return err
	}
	x.hasSlot.Store(true)
	if err := x.acceptMessages(ctx); err != nil {
		return err
	}
	if err := x.adoptPublication(ctx); err != nil {
		return err
	}
	if err := x.readSlot(ctx); err != nil {
		return err
	}
	return x.loadResumeState(ctx)
}

// identifyServer reads the timeline and the end of the WAL on the replication connection.
func (o *Opening) identifyServer(ctx context.Context) error {
	defer postgres.Reserve(o.startup.repl)()
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	id, err := pglogrepl.IdentifySystem(ctx, o.startup.repl)
	if err != nil {
		return postgres.ReplicationCommandError(o.startup.outbox.Database, fmt.Errorf("identify the server: %w", err))
	}
	o.startup.origin.walEnd, o.startup.origin.timeline = id.XLogPos, id.Timeline
	return nil
}

// Close ends the session. Produced events may still be in flight; the caller must wait for them
// before it opens the next session.
func (o *Opening) Close() {
	if o.startup.stopGuard != nil {
		_ = o.startup.stopGuard() // the next session checks the slot again
	}
	if o.startup.wire == nil && o.startup.repl != nil {
		postgres.Close(o.startup.repl)
	}
	if o.startup.sql != nil {
		o.startup.close()
	}
	o.startup.source.setPhase(PhaseStopped)
}

// Table returns the connection and table description for reading rows before streaming starts.
func (o *Opening) Table() (*pgx.Conn, table.Info) { return o.startup.sql, o.startup.info }

// DryRunSettle verifies that published rows can be marked or deleted. No other publisher of the
// table may be running.
func (o *Opening) DryRunSettle(ctx context.Context) error {
	return o.startup.outbox.DryRunSettle(ctx, o.startup.sql, o.startup.info)
}

// CheckpointRecord returns the table's checkpoint record, or nil in at-least-once.
func (o *Opening) CheckpointRecord() *checkpoint.Saved {
	return o.startup.shared.Guarantee.Record(&o.startup.resume.record)
}

// BeginTableReads reports whether rows may have to be published from the table. If so, the caller
// must call VerifyLock regularly.
func (o *Opening) BeginTableReads(context.Context) (bool, error) {
	if !o.startup.shared.Storage.Persistent() {
		return false, nil
	}
	o.startup.source.setPhase(PhaseCopying)
	x, diversion := o.startup, &o.startup.shared.DeadLetters.Diversion
	diversion.HasState, diversion.Replays = x.store.Persistent(), x.copying || x.stored.Until > x.origin.confirmed
	return true, nil
}

// VerifyLock verifies the advisory lock and resets the idle timeout of its connection. It also
// fails if the slot must be recreated, or dropped because it retains too much WAL.
func (o *Opening) VerifyLock(ctx context.Context) error {
	if err := o.lock.Verify(ctx); err != nil || o.startup.guarded.Err() == nil {
		return err
	}
	return o.startup.stopGuard()
}

// Rows returns, in order, the ids of the rows to publish from the table: all pending rows during a
// switch from polling, and otherwise those that the reconciliation scan found. If needed is true,
// the caller must call Copied, even if there are no rows.
func (o *Opening) Rows(ctx context.Context) (rows []string, needed bool, err error) {
	if !o.startup.copying {
		return o.startup.source.next.missed, len(o.startup.source.next.missed) > 0, nil
	}
	if err := o.startup.outbox.RaiseFloor(ctx, o.startup.sql, o.startup.info, o.VerifyLock); err != nil {
		return nil, false, err
	}
	o.snapshot, rows, err = o.startup.snapshotPending(ctx)
	if err != nil {
		return nil, false, err
	}
	if len(rows) > copyLimit {
		o.startup.source.setup.prepared = 0
		return nil, false, errors.Join(errNeedsPolling, o.startup.writeState(ctx, state.State{Phase: state.Polling}))
	}
	return rows, true, nil
}

// Copied records that the result of Rows is published and settled, which completes a switch from
// polling to streaming.
func (o *Opening) Copied(ctx context.Context, rows int) error {
	if o.startup.copying {
		at, err := insertLSN(ctx, o.startup.sql)
		if err != nil {
			return err
		}
		if err := o.startup.writeState(ctx, state.State{Phase: state.Streaming, Snapshot: o.snapshot, Until: at}); err != nil {
			return err
		}
		o.startup.source.polled.handOver(o.snapshot)
		o.startup.source.setup.prepared, o.startup.source.last.tracker = 0, nil // the stored snapshot now determines which rows to skip
		o.startup.log.Info("handover complete: streaming from the slot",
			"slot", o.startup.outbox.Names.Slot(), "rows_copied", rows, "snapshot", o.snapshot, "lsn", at.String())
	}
	o.startup.source.next.missed, o.startup.resume.record.Unsettled = nil, nil // the caller has settled them
	return nil
}

// Stream publishes from the slot. Cancelling stopCtx shuts it down gracefully: it returns nil once
// the events in flight are acknowledged and the progress is stored. Cancelling abortCtx ends it
// immediately.
func (o *Opening) Stream(stopCtx, abortCtx context.Context) error {
	o.startup.source.setPhase(PhaseConnecting)
	err := o.startup.stopGuard() // checkServer takes over
	if err == nil {
		err = o.startup.fenceMessages(stopCtx)
	}
	if err == nil {
		err = o.startup.prepare(stopCtx)
	}
	if err == nil {
		err = o.startup.startAtOrigin(stopCtx)
	}
	if err != nil {
		if stopCtx.Err() != nil {
			return nil
		}
		return err
	}
	err = o.startup.run(stopCtx, abortCtx)
	o.startup.source.recordSession(o.startup.session, err)
	return err
}
