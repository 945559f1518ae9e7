package monitor

import (
	"slices"
	"time"

	"walrelay/relay/monitor/probe"
)

// maxUnwatched exceeds the usual time between two samples. After a longer time, the samples say too
// little about when a row was committed.
const maxUnwatched = 3 * time.Minute

// backlogClock measures how long the oldest pending row has waited since its commit. PostgreSQL does
// not store that time, but the row has the id of its transaction, and each sample shows how far those
// ids had come. The result is a lower bound, except that a long transaction which commits into a
// backlog can look as old as that backlog.
//
// If a row was committed while nobody took samples, as before a restart, its created_at is the only
// record of its age. The clock believes it only of a row that is known to be waiting, or if it lies
// within a gap between two samples, so that the lag of a healthy relay never depends on it.
type backlogClock struct {
	head   probe.Head
	readAt time.Time // of head; zero before the first sample
	xids   queueClock

	interrupted bool // a sample has failed since readAt

	unwatched struct {
		before     uint64    // transactions before this one may have committed unobserved
		since      time.Time // the last sample before that; zero if none
		checkpoint probe.ServerCheckpoint
	}
}

// watched reports whether a sample at this time would follow the previous one without a gap.
func (c *backlogClock) watched(at time.Time) bool {
	return !c.interrupted && at.Sub(c.readAt) <= maxUnwatched
}

// observe records a sample. It needs checkpoint only after a gap.
func (c *backlogClock) observe(at time.Time, head probe.Head, checkpoint probe.ServerCheckpoint) {
	// The id of a long transaction is much older than its commit. Starting over keeps a series of
	// them from looking like one backlog.
	remains := func(xid uint64) bool { _, found := slices.BinarySearch(head.XIDs, xid); return found }
	if head.Rows == 0 || !c.head.More && !slices.ContainsFunc(c.head.XIDs, remains) {
		*c = backlogClock{readAt: c.readAt, interrupted: c.interrupted}
	}

	if head.Rows > 0 {
		if !c.watched(at) {
			if head.XIDs[0] >= c.unwatched.before { // no row is left from an earlier gap
				c.unwatched.since = c.readAt
				c.unwatched.checkpoint = checkpoint
			}
			c.unwatched.before = head.NextXID
		}
		c.xids.observe(at, head.NextXID, head.XIDs[0])
	}

	c.head = head
	c.readAt = at
	c.interrupted = false
}

// bounds returns how long the oldest row is known to have waited, and an estimate that is at least as long.
func (c *backlogClock) bounds(now time.Time) (known, estimate time.Duration) {
	if c.head.Rows == 0 {
		return 0, 0
	}

	oldest := c.head.XIDs[0]
	gap := &c.unwatched
	known = c.xids.age(now, oldest)
	if oldest >= gap.before {
		return known, known
	}
	if c.head.Claimed > 0 {
		estimate = min(c.head.Claimed+now.Sub(c.readAt), now.Sub(gap.since))
	}

	switch {
	case oldest < gap.checkpoint.Oldest:
		known = max(known, now.Sub(gap.checkpoint.At))
	case oldest >= gap.checkpoint.NextXID:
		estimate = min(estimate, now.Sub(gap.checkpoint.At))
	}

	return known, max(known, estimate)
}

// createdInGap reports whether the created_at of the oldest row agrees with the samples around the gap.
// The transaction may have begun shortly before the earlier one.
func (c *backlogClock) createdInGap() bool {
	since := c.unwatched.since
	return !since.IsZero() && c.head.Claimed > 0 && c.head.Claimed-sampleInterval <= c.readAt.Sub(since)
}

// age returns the lag. It is an estimate only for a row that is known to have waited for at least proof, or was created in a gap.
// dated is false if the row was committed unobserved, and nothing shows yet that it is either old or recent.
func (c *backlogClock) age(now time.Time, proof time.Duration) (lag time.Duration, dated bool) {
	known, estimate := c.bounds(now)
	switch {
	case c.head.Rows == 0, c.head.XIDs[0] >= c.unwatched.before:
		return known, true
	case known >= proof, c.createdInGap():
		return estimate, estimate > 0 || c.head.Claimed > 0
	}
	return known, c.head.Claimed > 0 && estimate < proof
}
