package monitor

import (
	"context"
	"slices"
	"time"

	"walrelay/checkpoint"
	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/relay/monitor/probe"
)

const (
	recountInterval = 5 * time.Minute // pending rows are counted this often if the stream is caught up
	smallLag        = 16 << 20        // bytes of unconfirmed WAL up to which a stream counts as current
)

// caughtUp reports whether the count can be skipped: the previous sample found no pending row,
// nothing is in flight, and the slot has confirmed all WAL that existed at that sample.
func (smp *sampler) caughtUp(s *sample, snap Snapshot) bool {
	before := &smp.last
	return snap.streaming() && snap.Progress.Since == smp.lastProgress.Since && snap.Progress.Counts.Unsettled == 0 && snap.OldestRow == (checkpoint.Row{}) &&
		before.Counted && before.Pending == 0 && before.Slot != nil && s.Slot != nil &&
		s.Slot.At.After(before.At) && s.Slot.ConfirmedFlush >= before.Slot.Current &&
		s.At.Sub(smp.countedAt) < recountInterval
}

func (smp *sampler) shows(s *sample) state.Shows {
	return state.TableShows(smp.outbox.AfterPublish, s.LeavingKeep, smp.deletesRows)
}

// keeps reports whether published rows can look pending.
func (smp *sampler) keeps(s *sample) bool {
	return smp.shows(s) == state.ShowsNothing
}

// slotWithin reports whether there is a slot that lags by little WAL, and for less than limit.
func (s *sample) slotWithin(limit time.Duration) bool {
	return s.Slot != nil && s.Slot.lag() < smallLag && s.slotLagNow().Unpublished < limit
}

// setDrained records that no row is pending.
func (smp *sampler) setDrained(s *sample) {
	s.setBacklog(waiting{}, true, true)
	smp.backlog.observe(s.At, probe.Head{}, probe.ServerCheckpoint{})
	smp.firstFor("", s.At)
	smp.count.next = time.Time{}
}

// measureBacklog finds the number and the age of the rows that Kafka has not acknowledged.
func (smp *sampler) measureBacklog(ctx context.Context, s *sample, snap Snapshot) error {
	f := smp.knownInputs(s, snap)
	spare := smp.budget.exhausted(s.At) && !smp.keeps(s) && s.flowing(&smp.last, snap)
	f.source = drained
	if !smp.caughtUp(s, snap) {
		f.source = smp.sourceOf(s, snap, spare)
		smp.countedAt = s.At
	}

	switch {
	case f.source == inTable:
		rows := probe.Backlog{Skip: snap.Progress.Counts.Unsettled}
		if spare {
			rows.FromID = smp.tailID
		}
		if smp.keeps(s) { // published rows look pending too, so count from the oldest unacknowledged one
			rows = probe.Backlog{FromID: snap.OldestRow.ID()}
		}

		f.partial = smp.server.Layout.Unindexed || spare
		if err := smp.queryBacklog(ctx, s, rows, &f); err != nil {
			return err
		}
	case f.source == inStream && smp.keeps(s) && f.inFlight.events > 0:
		f.firstFor = smp.firstFor(snap.OldestRow.ID(), s.At)
	case f.source != noSource:
		smp.setDrained(s)
	}

	s.setBacklog(chooseLag(f))
	return nil
}

// knownInputs returns the facts that need no query of the table.
func (smp *sampler) knownInputs(s *sample, snap Snapshot) lagInputs {
	last := &smp.last
	before := smp.lastProgress
	now := snap.Progress
	f := lagInputs{
		inFlight: waiting{int64(now.Counts.InFlight), snap.oldestRecord()},
		watched:  last.lagKnown() || now.Published > before.Published,
		walOnly:  s.WALOnly, streaming: snap.streaming(), slotUnknown: s.Failed[slotStatus] != nil,
	}
	if last.Pending > 0 && before.Leader && now.Leader && now.Published == before.Published && now.Settled == before.Settled {
		f.stuck = waiting{last.Pending, last.Oldest + s.At.Sub(last.At)}
	}
	if s.SlotLag != nil {
		f.unpublished = s.SlotLag.Unpublished
	}
	return f
}

// sourceOf decides where to look for the backlog. spare says that a search of the whole table is not due.
func (smp *sampler) sourceOf(s *sample, snap Snapshot, spare bool) lagSource {
	large := smp.server.Layout.Large
	integer := smp.server.Model.HasIntegerID()
	switch {
	case slices.Contains(smp.server.RestrictedTables(), smp.outbox.Table.Name):
		return noSource
	case large && snap.Standby:
		return noSource // without an index, only the leader counts
	case large && !integer && snap.streaming() && s.slotWithin(behindAfter),
		spare && s.slotWithin(sampleInterval) && s.Slot.ActivePID != 0:
		return inStream // counting would read many published rows, and the stream has read nearly all pending rows
	case !smp.keeps(s):
		return inTable
	case !snap.streaming():
		return noSource // only the stream knows the oldest unacknowledged row
	case snap.OldestRow == (checkpoint.Row{}):
		return drained
	case !integer || smp.server.RowSecurity:
		return inStream // UUIDs and text ids do not sort in insertion order, and the stream also has the rows that a policy hides
	}
	return inTable
}

// queryBacklog adds the pending rows to f. It takes the age from the first rows alone, so that it is known however many follow.
func (smp *sampler) queryBacklog(ctx context.Context, s *sample, rows probe.Backlog, f *lagInputs) error {
	head, err := probe.ReadHead(ctx, smp.conn, &smp.outbox, smp.server, rows)
	if err != nil {
		f.source = unreadable
		return smp.tolerate(s, backlogAge, err)
	}

	readAt := time.Now()
	var checkpoint probe.ServerCheckpoint
	if head.Rows > 0 && !smp.backlog.watched(readAt) {
		checkpoint, err = probe.ReadServerCheckpoint(ctx, smp.conn)
		if err != nil && !postgres.IsRefused(smp.conn, err) { // the clock works without it
			return err
		}
	}

	smp.backlog.observe(readAt, head, checkpoint)
	smp.tailID = head.TailID
	if rows.FromID == "" && !smp.server.Layout.Unindexed {
		smp.budget.spend(s.At, smp.last.At, head)
	}

	f.table.events = head.Rows
	f.firstFor = smp.firstFor(head.FirstID, s.At)
	f.table.age, f.dated = smp.backlog.age(s.At, smp.proof(s))

	if !head.More {
		smp.count.next = time.Time{}
		return nil
	}

	err = smp.countBacklog(ctx, s, rows)
	f.table.events = max(head.Rows, smp.count.rows)
	return err
}

// countBacklog updates smp.count if that is due. The count has its own pace, so that its cost does not delay the age.
func (smp *sampler) countBacklog(ctx context.Context, s *sample, rows probe.Backlog) error {
	c := &smp.count
	if s.At.Before(c.next) {
		s.Failed[backlogSize] = c.err
		return nil
	}

	began := time.Now()
	c.rows, c.err = probe.CountBacklog(ctx, smp.conn, &smp.outbox, smp.server, rows)
	s.CountTook = time.Since(began)

	if err := smp.tolerate(s, backlogSize, c.err); err != nil {
		return err
	}

	c.next = began.Add(c.pace.pause(s.CountTook, c.err))
	return nil
}

// firstFor returns how long the samples have seen this id as the first pending row. Unlike
// backlogClock, it does not start over if a writer updates that row.
func (smp *sampler) firstFor(id string, at time.Time) time.Duration {
	if id != smp.first.id || id == "" {
		smp.first.id = id
		smp.first.since = at
	}
	return at.Sub(smp.first.since)
}

// proof returns how long a row must be known to have waited before an estimate of its age counts.
func (smp *sampler) proof(s *sample) time.Duration {
	switch {
	case !smp.peeking:
		return stallGrace
	case s.HasLeader && s.Paused.Since.IsZero():
		return peekRecheckDelay
	}
	return 0
}

// peek takes a sample for a process that has no series of them. If the age of the first row is in doubt,
// a second sample shows whether it really waits.
func (smp *sampler) peek(ctx context.Context, pool *postgres.Pool) (sample, error) {
	smp.peeking = true
	s, _, err := smp.take(ctx, pool)
	if err != nil {
		return s, err
	}
	if !s.Undated {
		return s, nil
	}

	if err := timing.Sleep(ctx, peekRecheckDelay); err != nil {
		return s, err
	}

	s, _, err = smp.take(ctx, pool)
	return s, err
}
