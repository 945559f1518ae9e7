package monitor

import (
	"context"
	"slices"
	"time"

	"walrelay/checkpoint"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
)

const (
	recountInterval = 5 * time.Minute // pending rows are counted this often if the stream is caught up
	smallLag        = 16 << 20        // bytes of unconfirmed WAL up to which a stream counts as current
)

// caughtUp reports whether the count can be skipped: the previous sample found no pending row,
// nothing is in flight, and the slot has confirmed all WAL that existed at that sample.
func (db *sampler) caughtUp(s *sample, snap Snapshot) bool {
	before := &db.last
	return snap.streaming() && snap.Progress.Since == db.lastProgress.Since && snap.Progress.Counts.Unsettled == 0 && snap.OldestRow == (checkpoint.Row{}) &&
		before.Counted && before.Pending == 0 && before.Slot != nil && s.Slot != nil &&
		s.Slot.At.After(before.At) && s.Slot.ConfirmedFlush >= before.Slot.Current &&
		s.At.Sub(db.countedAt) < recountInterval
}

func (db *sampler) shows(s *sample) state.Shows {
	return state.TableShows(db.outbox.AfterPublish, s.LeavingKeep, db.deletesRows)
}

// keeps reports whether published rows can look pending.
func (db *sampler) keeps(s *sample) bool {
	return db.shows(s) == state.ShowsNothing
}

// slotWithin reports whether there is a slot that lags by little WAL, and for less than limit.
func (s *sample) slotWithin(limit time.Duration) bool {
	return s.Slot != nil && s.Slot.lag() < smallLag && s.slotLagNow().Unpublished < limit
}

// setDrained records that no row is pending.
func (db *sampler) setDrained(s *sample) {
	s.Counted, s.Pending, s.Oldest = true, 0, 0
	db.backlog.observe(s.At, table.Head{}, table.ServerCheckpoint{})
	db.firstFor("", s)
}

// measureBacklog finds the number and the age of the rows that Kafka has not acknowledged.
func (db *sampler) measureBacklog(ctx context.Context, s *sample, snap Snapshot) error {
	inFlight := int64(snap.Progress.Counts.InFlight)
	spare := db.budget.exhausted(s.At) && !db.keeps(s) && s.flowing(&db.last, snap)
	switch large := db.server.Layout.Large; {
	case slices.Contains(db.server.RestrictedTables(), db.outbox.Table.Name):
		return nil
	case large && snap.Standby:
		return nil // without an index, only the leader counts
	case large && !db.server.Model.HasIntegerID() && snap.streaming() && s.slotWithin(behindAfter),
		spare && s.slotWithin(sampleInterval) && s.Slot.ActivePID != 0:
		// Counting would read many published rows, and the stream has read nearly all pending rows.
		db.setDrained(s)
		s.Pending, s.Oldest = inFlight, snap.OldestInFlight
		return nil
	}
	rows := table.Backlog{Skip: snap.Progress.Counts.Unsettled}
	if spare {
		rows.FromID = db.tailID
	}
	// With RELAY_AFTER_PUBLISH=keep, published rows look pending too. Count from the oldest
	// unacknowledged row, which is known only while streaming.
	if db.keeps(s) {
		switch {
		case !snap.streaming():
			return nil
		case snap.OldestRow == (checkpoint.Row{}):
			db.setDrained(s)
			return nil
		case !db.server.Model.HasIntegerID() || db.server.RowSecurity:
			// UUIDs and text ids do not sort in insertion order, and the stream also has the rows that a policy hides.
			s.Counted, s.Pending = true, inFlight
			s.Oldest = max(snap.OldestInFlight, db.firstFor(snap.OldestRow.ID(), s))
			return nil
		}
		rows = table.Backlog{FromID: snap.OldestRow.ID()}
	}
	if err := db.queryBacklog(ctx, s, rows); err != nil {
		return err
	}
	switch {
	case s.Failed[backlogAge] != nil:
		s.inferBacklog(&db.last, db.lastProgress, snap)
	case db.server.Layout.Unindexed || spare || snap.OldestInFlight >= sampleInterval:
		// The queries can miss old rows that wait for their topic, and the application may have deleted them.
		s.Pending, s.Oldest = max(s.Pending, inFlight), max(s.Oldest, snap.OldestInFlight)
	}
	return nil
}

// queryBacklog takes the age from the first rows alone, so that it is known however many follow.
func (db *sampler) queryBacklog(ctx context.Context, s *sample, rows table.Backlog) error {
	head, err := db.outbox.ReadHead(ctx, db.conn, db.server, rows)
	if err != nil {
		return db.tolerate(s, backlogAge, err)
	}
	readAt := time.Now()
	var checkpoint table.ServerCheckpoint
	if head.Rows > 0 && !db.backlog.watched(readAt) {
		checkpoint, err = table.ReadServerCheckpoint(ctx, db.conn)
		if err != nil && !postgres.IsRefused(db.conn, err) { // the clock works without it
			return err
		}
	}
	db.backlog.observe(readAt, head, checkpoint)
	db.tailID = head.TailID
	if rows.FromID == "" && !db.server.Layout.Unindexed {
		db.budget.spend(s.At, db.last.At, head)
	}
	s.Counted, s.Pending = true, head.Rows
	s.Oldest = max(db.backlog.age(s.At, stallGrace), db.firstFor(head.FirstID, s))
	if !head.More {
		return nil
	}
	count, err := db.outbox.CountBacklog(ctx, db.conn, db.server, rows)
	if err == nil {
		s.Pending = count
	}
	return db.tolerate(s, backlogSize, err)
}

// inferBacklog sets what the leader knows about a backlog that cannot be read. last is the previous
// sample, and before the relay's progress at that time.
func (s *sample) inferBacklog(last *sample, before Progress, snap Snapshot) {
	now := snap.Progress
	s.Pending, s.Oldest = int64(now.Counts.InFlight), snap.OldestInFlight
	if last.Pending > 0 && before.Leader && now.Leader && now.Published == before.Published && now.Settled == before.Settled {
		s.Pending, s.Oldest = max(s.Pending, last.Pending), max(s.Oldest, last.Oldest+s.At.Sub(last.At))
	}
	s.Counted = s.Pending > 0
}

// firstFor returns how long the samples have seen this id as the first pending row. Unlike
// backlogClock, it does not start over if a writer updates that row.
func (db *sampler) firstFor(id string, s *sample) time.Duration {
	if id != db.first.id || s.Pending == 0 {
		db.first.id, db.first.since = id, s.At
	}
	return s.At.Sub(db.first.since)
}

// peekLag sets the lag for a process that has no series of samples. If the first row looks old while a
// leader is publishing, a second sample shows whether it really waits.
func (db *sampler) peekLag(ctx context.Context, pool *postgres.Pool, s *sample) (err error) {
	var proof time.Duration
	if s.HasLeader && s.Paused.Since.IsZero() {
		proof = peekRecheckDelay
	}
	if known, estimate := db.backlog.bounds(time.Now()); known < proof && estimate >= proof {
		if err := postgres.Sleep(ctx, proof); err != nil {
			return err
		}
		*s, _, err = db.take(ctx, pool)
	}
	s.Oldest = max(s.Oldest, db.backlog.age(time.Now(), proof))
	return err
}
