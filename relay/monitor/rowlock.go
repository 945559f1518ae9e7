package monitor

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/slot"
)

// lockedAfter is how long a row must be locked before it is reported, and the time between two warnings.
const lockedAfter = time.Minute

// lockedFor returns how long a lock has kept the relay from settling a row, or 0.
func (s *Snapshot) lockedFor() time.Duration {
	if s.LockedRow == nil {
		return 0
	}
	return time.Since(s.LockedRow.Since)
}

// findRowLock sets s.RowLock, early enough for the first report.
func (smp *sampler) findRowLock(ctx context.Context, s *sample, snap Snapshot) error {
	if snap.lockedFor() < lockedAfter/2 {
		return nil
	}

	lock, err := slot.FindRowLock(ctx, smp.conn, &smp.outbox, smp.server, snap.LockedRow.Row.ID())
	s.RowLock = &lock
	if postgres.IsRefused(smp.conn, err) { // the whole table may be locked
		return nil
	}
	return err
}

// reportsLock reports whether s.RowLock still exists and is old enough.
func (s *sample) reportsLock(snap Snapshot) bool {
	return s.RowLock != nil && snap.lockedFor() >= lockedAfter
}

func (s *sample) lockToDo(snap Snapshot) ToDo {
	return ToDo{
		Text: fmt.Sprintf("A locked row can stop all topics: row %s has been locked for %v by %s",
			s.RowLock.RowID, snap.lockedFor().Round(time.Second), s.RowLock.HeldBy()),
		Command: s.RowLock.Advice(),
	}
}

func (smp *sampler) warnOfRowLock(log *slog.Logger, s *sample) {
	if s.RowLock == nil || time.Since(smp.lockWarnedAt) < lockedAfter {
		return
	}

	if snap := smp.snapshot(); s.reportsLock(snap) {
		smp.lockWarnedAt = time.Now()
		log.Warn("a locked row cannot be marked or deleted, which can stop all topics", "row", s.RowLock.RowID,
			"locked_for", snap.lockedFor().Round(time.Second), "holder", s.RowLock.HeldBy(), "remedy", s.RowLock.Advice())
	}
}

// WatchRowLocks logs a lasting row lock whenever Run is not running to do that, until ctx is cancelled. It connects
// only to look up the holder of such a lock.
func (m *Monitor) WatchRowLocks(ctx context.Context) {
	smp := m.target.newSampler(m.snapshot)
	for timing.Sleep(ctx, sampleInterval) == nil {
		if m.running.Load() || time.Since(smp.lockWarnedAt) < lockedAfter {
			continue
		}
		snap := m.snapshot()
		if snap.lockedFor() < lockedAfter {
			continue
		}

		s := sample{RowLock: new(slot.NewRowLock(&smp.outbox, snap.LockedRow.Row.ID()))}
		if err := smp.connectForRowLock(ctx, &s, snap); err != nil {
			m.log.Debug("cannot find the holder of a row lock", "error", err)
		}
		smp.warnOfRowLock(m.log, &s)
	}
}

// connectForRowLock calls findRowLock on a temporary connection.
func (smp *sampler) connectForRowLock(ctx context.Context, s *sample, snap Snapshot) (err error) {
	smp.conn, err = postgres.Connect(ctx, smp.outbox.Database, 0)
	if err != nil {
		return err
	}
	defer postgres.Close(smp.conn.PgConn())

	smp.server, err = smp.describe(ctx)
	if err != nil {
		return err
	}
	return smp.findRowLock(ctx, s, snap)
}
