package chaos

import (
	"slices"
	"time"
)

// exemption is a documented limit (docs/guarantees.md) under which the checker accepts what would
// otherwise be a violation. This file defines all of them, and every run prints their counts.
type exemption string

const (
	// Deleting a topic destroys its acknowledged records. No more events may be missing than the
	// topic held unread at that moment.
	topicDeleted exemption = "unread record on a deleted topic"

	// A dead letter that the operator discards is never published.
	discarded exemption = "poison row discarded by the operator"

	// The table does not record commit order, so rows read from it are published in id order. The
	// two differ only if writers do not lock the aggregate before inserting.
	idOrder exemption = "unlocked writers, read from the table in id order"

	// Without transactions Kafka cannot fence a former leader, so a request that it had already
	// produced can arrive after the records of its successor. This does not cover a leader that
	// was suspended beyond its lease, which must discard what it has buffered.
	lateRequest exemption = "late duplicate from a former leader"

	// PostgreSQL persists a slot's position only at checkpoints, and the relay stores its own
	// once a second. If the leader changes during a restart, that second is published again.
	slotRewound exemption = "PostgreSQL restart with a change of leader"
)

var exemptions = []exemption{topicDeleted, discarded, idOrder, lateRequest, slotRewound}

// rewindLimit is how close to a PostgreSQL restart an event must be for slotRewound to apply: the
// relay's one-second interval for storing its position, plus a second for scheduling delays.
const rewindLimit = 2 * time.Second

// exemptLoss returns the exemption for a missing event, if any. used counts those granted so far.
func (l *ledger) exemptLoss(e *event, used int) exemption {
	if e.unreadAtDeletion && used < l.mu.destroyed {
		return topicDeleted
	}
	return ""
}

// exemptSwap returns the exemption, if any, for an event that first appeared after a newer one.
func exemptSwap(older, newer *event) exemption {
	if newer.RowID != 0 && older.RowID > newer.RowID && newer.first().fromTable {
		return idOrder
	}
	return ""
}

// exemptStale returns the exemption, if any, for a key whose last record is not its newest event.
func (l *ledger) exemptStale(older, newest *event) exemption {
	last, overtaken := older.last(), newest.last()
	suspended := slices.ContainsFunc(l.mu.suspensions, func(s suspension) bool { return s.from.Before(overtaken.at) && overtaken.at.Before(s.to) })
	switch {
	case newest.RowID != 0 && older.RowID > newest.RowID && overtaken.fromTable:
		return idOrder
	case len(older.copies) > 1 && last.producer != overtaken.producer && last.at.Before(overtaken.at) && !suspended:
		return lateRequest
	}
	return ""
}

// exemptConfirmed returns the exemption, if any, for a duplicate of an already confirmed event.
func (l *ledger) exemptConfirmed(d duplicate) exemption {
	rewound := slices.ContainsFunc(l.mu.restarts, func(restart time.Time) bool {
		return restart.Before(d.again.at) && restart.Sub(d.previous.at).Abs() < rewindLimit
	})
	if rewound && d.again.producer != d.previous.producer {
		return slotRewound
	}
	return ""
}
