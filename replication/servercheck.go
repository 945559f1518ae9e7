package replication

import (
	"context"
	"errors"
	"time"

	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/slot"
)

// runPeriodic checks the server if that is due, and acts on the result of the reconciliation scan.
// The check comes first, because a WAL gap may be why rows were missed.
func (st *settling) runPeriodic(ctx context.Context) error {
	if st.deps.DeadLetters.Diversion.Outdated() {
		st.requestRestart(delivery.ErrDiversionOutdated)
	}

	missed := st.swept.Load()
	request := st.checkRequest.Swap(nil)
	if now := time.Now(); missed != nil || request != nil || *st.notified || !now.Before(st.nextCheck) {
		st.nextCheck = now.Add(monitorInterval)
		if err := st.checkServer(ctx); err != nil {
			return err
		}
	}

	if request != nil {
		*request <- st.trusted.Load()
	}

	if err := st.storeHabit(ctx, st.sql); err != nil {
		return err
	}
	if err := st.deletions.Run(ctx, st.sql, st.outbox, st.deps.DeadLetters); err != nil {
		return err
	}

	if st.deletions.Found {
		st.requestRestart(delivery.ErrDeadLettersDeleted)
	}
	if missed != nil && !st.stopping() { // a stopping relay begins no session that could publish them
		return st.publishMissed(*missed)
	}

	return nil
}

// checkServer reads the state of the slot and publication, and returns an error if streaming must
// end. If a lock on the table prevents the check, the publication may be omitting rows unnoticed,
// so the LSNs of keepalives are not confirmed until a later check succeeds.
func (st *settling) checkServer(ctx context.Context) error {
	status, err := st.watcher.Status(ctx, st.sql)
	if postgres.IsLockTimeout(err) {
		st.trusted.Store(false)
		return nil
	}
	if err != nil {
		return err
	}

	if err := slot.CheckStandbys(status); err != nil {
		return err
	}
	if err := st.watcher.CheckPublication(ctx, st.sql, status, func() { st.trusted.Store(false) }); err != nil {
		return err
	}

	if st.outbox.Shard.Whole() && status.RowFilter != st.info.Definition.Filter { // CheckPublication covers shards
		return errFilterChanged
	}

	if status.ActivePID != st.origin.pid {
		// Our walsender no longer has the slot. If it still holds the advisory lock, it has only
		// hit a decoding error, and the session continues to settle the events before that error.
		if table, err := leader.LockedTable(ctx, st.sql, st.origin.pid, 0); table == "" {
			return errors.Join(errWalsender, err)
		}
	}

	if !st.stopping() { // the disk guard would only cut the drain short: a stopping relay drops no slot
		if err := st.watcher.CheckRetention(ctx, st.sql, status, st.tracker.Confirmable()); err != nil {
			return err
		}
	}

	st.trusted.Store(true)
	if mayReturn(st.origin.protocol1Until, status) {
		st.requestRestart(errToProtocol2)
	}
	if *st.notified {
		*st.notified = false
		st.requestRestart(delivery.ErrOperatorRequest)
	}

	dropped := st.admission.DeadLetterOID != 0 && status.DeadLetterOID != st.admission.DeadLetterOID
	if dropped || st.deps.DeadLetters.Rows() > 0 { // an idle relay runs no further statement
		if err := st.deps.Tables.Check(ctx, st.sql); err != nil {
			return err
		}
	}

	if err := st.ids.observe(ctx, st.sql); err != nil {
		return err
	}
	if err := st.checkColumns(ctx); err != nil {
		return err
	}

	st.updates.wanted.Store(true)
	return st.restartIfClaimable(ctx)
}
