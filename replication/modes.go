package replication

import "walrelay/checkpoint"

// These properties depend on the delivery guarantee, the presence of walrelay_state and RELAY_AFTER_PUBLISH.

// settles reports whether published rows are marked or deleted. Controller.WALOnly tells whether the table can replace the slot.
func (src *Source) settles() bool { return src.outbox.AfterPublish != checkpoint.Keep }

// deletes reports whether published rows are removed.
func (src *Source) deletes() bool { return src.outbox.AfterPublish == checkpoint.Delete }

// persistsProgress reports whether progress is stored, in PostgreSQL or on Kafka. If not, the
// tracker remembers as many published rows as it can hold, so that this process can skip them if
// PostgreSQL restarts and sends them again.
func (sc *scope) persistsProgress() bool {
	return sc.admission.HasState || sc.deps.Guarantee.Transactional()
}

// defersSettling reports whether settling may lag far behind publishing, with walrelay_state
// recording the published position meanwhile. Exactly-once cannot defer: its checkpoint record
// lists every unsettled row and is limited in size.
func (sc *scope) defersSettling() bool {
	return sc.admission.HasState && sc.source.settles() && !sc.deps.Guarantee.Transactional()
}

// resumesAfterDeadLetter reports whether the last dead letter can show more progress than is stored.
func (su *startup) resumesAfterDeadLetter() bool {
	return !su.deps.Guarantee.Transactional() && (su.deps.DeadLetters.Buffer != nil || su.formerDeadLetters)
}

// listsSettledRows reports whether checkpoint records must list a settled row until PostgreSQL has
// a position after it.
func (sc *scope) listsSettledRows() bool {
	return sc.deps.Guarantee.Transactional() && sc.admission.HasState
}
