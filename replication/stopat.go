package replication

import (
	"errors"

	"github.com/jackc/pglogrepl"

	"walrelay/internal/delivery"
)

// errStopAt exits the stream loop at the LSN from which walrelay reshard assigns transactions to
// other shards.
var errStopAt = errors.New("the stream has reached the LSN at which the shard count changes")

// reachedStop reports whether the stream ends before a commit or keepalive at this LSN.
func (x *session) reachedStop(at pglogrepl.LSN) bool {
	return x.shared.StopAt != 0 && at >= x.shared.StopAt && !x.tracker.InTransaction()
}

// stopAt ends the session. If all rows can be settled, it confirms Shared.StopAt, which tells
// walrelay reshard that this shard is complete.
func (x *session) stopAt() error {
	x.shutdown.idleUntil = x.shared.StopAt
	return errors.Join(delivery.ErrOperatorRequest, x.drain(drainTimeout))
}
