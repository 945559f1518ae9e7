package replication

import (
	"errors"

	"github.com/jackc/pglogrepl"

	"walrelay/internal/engine/delivery"
)

// reachedStop reports whether the stream ends before a commit or keepalive at this LSN.
func (x *session) reachedStop(at pglogrepl.LSN) bool {
	return x.shared.StopAt != 0 && at >= x.shared.StopAt && !x.tracker.InTransaction()
}

// stopAt ends the session. If all rows can be settled, it confirms Shared.StopAt, which tells
// walrelay reshard that this shard is complete.
func (x *session) stopAt() error {
	x.shutdown.idleUntil = x.shared.StopAt
	return errors.Join(delivery.ErrCutover, x.drain(drainTimeout))
}
