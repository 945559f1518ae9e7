package chaos

import (
	"slices"
	"time"
)

// exception is one of the three exceptions of docs/development/simulation.md. This file holds all conditions, and every run
// prints how often each applied.
type exception string

const (
	// No fault of this test causes it: writers keep their rows, and a relay that reads messages keeps its slot.
	missed exception = "missed"

	forgotten exception = "forgotten"
	unfenced  exception = "unfenced"
)

var exceptions = []exception{missed, forgotten, unfenced}

// rewindLimit is how close to a PostgreSQL restart an event must be for walrelay_state to lack it: the
// relay's one-second interval for storing its position, plus a second for scheduling delays.
const rewindLimit = 2 * time.Second

// confirmedException returns the exception, if any, for a duplicate of a confirmed event. A restart moves the slot
// back, and a new leader does not know the progress that the former one had yet to store.
func (l *ledger) confirmedException(d duplicate) exception {
	rewound := slices.ContainsFunc(l.mu.restarts, func(restart time.Time) bool {
		// After an outage of Kafka, an event is acknowledged long after it was produced.
		return restart.Before(d.again.at) && min(restart.Sub(d.previous.at).Abs(), restart.Sub(d.confirmed).Abs()) < rewindLimit
	})
	if rewound && d.changedLeader() {
		return forgotten
	}
	return ""
}

// staleException returns the exception, if any, for a key whose last record is not its newest event. A request of a
// former leader can arrive after the records of its successor. This does not cover a leader that was suspended beyond
// its lease, which must discard what it has buffered.
func (l *ledger) staleException(older, newest *event) exception {
	last := older.last()
	overtaken := newest.last()
	suspended := slices.ContainsFunc(l.mu.suspensions, func(s suspension) bool { return s.from.Before(overtaken.at) && overtaken.at.Before(s.to) })
	if len(older.copies) > 1 && last.producer != overtaken.producer && last.at.Before(overtaken.at) && !suspended {
		return unfenced
	}
	return ""
}
