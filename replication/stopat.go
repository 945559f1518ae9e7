package replication

import (
	"errors"

	"github.com/jackc/pglogrepl"

	"walrelay/delivery"
)

// reachedStop reports whether the stream ends before a commit or keepalive at this LSN.
func (s *session) reachedStop(at pglogrepl.LSN) bool {
	return s.admission.StopAt != 0 && at >= s.admission.StopAt && !s.tracker.InTransaction()
}

// stopAt ends the session. If all rows can be settled, it confirms Admission.StopAt, which tells
// walrelay reshard that this shard is complete.
func (s *session) stopAt() error {
	s.shutdown.idleUntil = s.admission.StopAt
	return errors.Join(delivery.ErrCutover, s.drain(drainTimeout))
}
