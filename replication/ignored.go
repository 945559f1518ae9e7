package replication

import (
	"walrelay/outbox"
	"walrelay/postgres/table"
)

// countIgnored counts a row that was inserted as not pending, unless an earlier session has read it. If the relay's own
// marks appear as such inserts, the monitor counts instead.
func (s *session) countIgnored(ev *outbox.Event) {
	at := s.txn.position
	stored := at.Before(later(s.resume.settled, s.resume.published))
	counted := !s.live() && at.Before(s.source.ignoredUntil) // after a restore, new rows can have old positions
	if stored || counted || s.info.MarkMovesRows || table.IsRestored(ev.CreatedAt, s.txn.begin.CommitTime) {
		return
	}

	at.Ordinal++
	s.source.ignoredUntil = at
	s.shared.CountIgnored(1, &s.info.Model)
}
