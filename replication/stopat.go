package replication

import (
	"errors"

	"github.com/jackc/pglogrepl"

	"walrelay/internal/engine/delivery"
)

// reachedStop reports whether the stream ends before a commit or keepalive at this LSN.
func (x *session) reachedStop(at pglogrepl.LSN) bool {
	return x.admission.StopAt != 0 && at >= x.admission.StopAt && !x.tracker.InTransaction()
}

// stopAt ends the session. If all rows can be settled, it confirms Admission.StopAt, which tells
// walrelay reshard that this shard is complete.
func (x *session) stopAt() error {
	x.shutdown.idleUntil = x.admission.StopAt
	return errors.Join(delivery.ErrCutover, x.drain(drainTimeout))
}
