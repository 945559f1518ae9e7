package replication

import (
	"walrelay/checkpoint"
	"walrelay/internal/store/table"
)

// These properties depend on the delivery guarantee, the state store and RELAY_AFTER_PUBLISH.

// settles reports whether the table shows which rows are published, even if the slot is lost.
func (s *Source) settles() bool { return s.Outbox.AfterPublish != checkpoint.Keep }

// deletes reports whether published rows are removed.
func (s *Source) deletes() bool { return s.Outbox.AfterPublish == checkpoint.Delete }

// persistsProgress reports whether progress is stored, in PostgreSQL or on Kafka. If not, the
// tracker remembers as many published rows as it can hold, so that this process can skip them if
// PostgreSQL restarts and sends them again.
func (x *session) persistsProgress() bool {
	return x.store.Persistent() || x.shared.Guarantee.Transactional()
}

// recoversFromTable reports whether polling can publish the rows that the stream misses.
func (x *session) recoversFromTable() bool {
	return x.store.Persistent() && x.source.settles()
}

// defersSettling reports whether settling may lag far behind publishing, with walrelay_state
// recording the published position meanwhile. Exactly-once cannot defer: its checkpoint record
// lists every unsettled row and is limited in size.
func (x *session) defersSettling() bool {
	return x.recoversFromTable() && !x.shared.Guarantee.Transactional()
}

// resumesAfterDeadLetter reports whether the last dead letter can show more progress than is stored.
func (x *startup) resumesAfterDeadLetter() bool {
	return !x.shared.Guarantee.Transactional() && x.shared.DeadLetters.Buffer != nil
}

// listsSettledRows reports whether checkpoint records must list a settled row until PostgreSQL has
// a position after it.
func (x *session) listsSettledRows() bool {
	return x.shared.Guarantee.Transactional() && x.store.Persistent()
}

// notesProgress reports whether confirmed LSNs are noted in the WAL, for lack of walrelay_state. In
// at-least-once that keeps a replayed row from being dead-lettered after newer events of its key.
func (x *session) notesProgress() bool {
	deadLetters, _ := x.shared.DeadLetters.Buffer.Enabled()
	return !x.store.Persistent() && (x.shared.Guarantee.Transactional() || deadLetters)
}

// storesPolledRows reports whether walrelay_state lists the polled rows that the slot will replay.
// A reusable id would not prove that a row is the one that was polled.
func (s *Source) storesPolledRows(v table.Info) bool {
	return (s.Shared.Guarantee.Transactional() || s.deletes()) && !v.Model.ReusableIDs()
}
