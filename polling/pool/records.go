package pool

import (
	"context"
	"time"

	"walrelay/delivery/batch"
	"walrelay/internal/timing"
	"walrelay/postgres/leader"
	"walrelay/postgres/shard"
	"walrelay/sink"
)

// Records in flight can be withdrawn only by replacing the Kafka client, which abandons those of all
// tables of the worker. The tables then send them again. That is harmless for records that wait for a
// leader or a connection. A request that is delayed in the network, however, could be written after
// the newer events of its keys. A table therefore puts the others at that risk only if it has lost its lock.

const (
	drainPoll    = 5 * time.Millisecond
	maxDrainPoll = 100 * time.Millisecond

	// After the loss of the connection, a table tries to take its lock again after retakeDelay, by when
	// the old backend has exited. After retakeLimit, another leader may have come and gone.
	retakeDelay = 200 * time.Millisecond
	retakeLimit = retakeDelay + time.Second
)

// Records is a table's lane in the producer of its worker.
type Records struct {
	*sink.Lane
	table *Table
}

// Records returns the table's lane. Pass its entries to Producer.
func (t *Table) Records() Records { return Records{t.lane, t} }

// FreeBytes returns the memory that the worker's tables have left for batches.
func (r Records) FreeBytes() int64 {
	w := r.table.worker
	return min(w.kafka.FreeBytes(), w.pool.options.Kafka.BufferBytes-w.awaiting.Load())
}

// othersInFlight reports whether another table, which has not been aborted, has records in flight.
func (t *Table) othersInFlight() bool {
	return t.worker.anyInFlight(func(other *Table) bool { return other != t && !other.aborted.Load() })
}

// abandonForRequest lets the next session apply an operator request while Kafka is unavailable.
// Unlike Lane.Abandon, it does not risk the order of the table's own events either.
func (t *Table) abandonForRequest() {
	if t.requested.Load() && t.lane.Overdue() {
		t.worker.kafka.Abandon()
	}
}

// Await ends the turn, and takes the next one after one of the events, a signal of the producer or
// a few seconds. The worker verifies the lock meanwhile.
func (t *Table) Await(abortCtx context.Context, events batch.Awaited) (verify bool, err error) {
	if !t.hasTurn() { // an earlier wait has lost the connection
		return false, ErrDisconnected
	}

	t.worker.awaiting.Add(events.Bytes)
	defer t.worker.awaiting.Add(-events.Bytes)

	t.abandonForRequest()
	t.endTurn()

	timer := time.NewTimer(t.Stretch(leader.PingInterval, false))
	defer timer.Stop()

	select {
	case <-events.Acked:
	case <-events.Stop:
	case <-t.lane.Wake(): // the only channel that a pooled table passes as events.Also
	case <-timer.C:
	case <-abortCtx.Done():
	case <-t.conn.lost:
	}

	if err := t.take(nil, resuming); err != nil {
		return false, err
	}

	return false, abortCtx.Err()
}

// Drain waits without a turn for the outcome of the records that the session has left in flight. The
// table keeps its lock meanwhile, and takes it again if the connection is lost. It abandons the
// records if that fails or abortCtx is cancelled.
func (t *Table) Drain(_, abortCtx context.Context) error {
	defer t.aborted.Store(false)

	locked := t.conn != nil
	for wait := drainPoll; t.inFlight(); wait = min(2*wait, maxDrainPoll) {
		if t.hasTurn() {
			t.worker.kafka.SendNow()
			t.endTurn()
		}
		if locked && t.conn.isLost() {
			locked = t.retakeLock(abortCtx)
		}

		t.aborted.Store(abortCtx.Err() != nil)
		switch {
		case !locked, t.aborted.Load() && !t.othersInFlight():
			t.lane.GiveBack()
		case t.aborted.Load():
			t.lane.Abandon()
		default:
			t.abandonForRequest()
		}

		select {
		case <-time.After(wait):
		case <-t.worker.pool.stopped:
			return nil
		}
	}

	return nil
}

// inFlight recalls the records of unavailable topics, which the next session reads again, and reports
// whether others remain.
func (t *Table) inFlight() bool {
	t.lane.DiscardQueued()
	return t.lane.Outstanding() > 0
}

// retakeLock moves the table to the worker's next connection, and reports whether it has its lock back in time.
func (t *Table) retakeLock(ctx context.Context) bool {
	lostAt := t.conn.heldUntil
	ctx, done := context.WithDeadline(ctx, lostAt.Add(retakeLimit))
	defer done()

	t.conn = nil
	t.lock = nil
	if timing.Sleep(ctx, time.Until(lostAt.Add(retakeDelay))) != nil || ctx.Err() != nil {
		return false
	}

	err := t.take(ctx.Done(), resuming)
	if !t.hasTurn() {
		return false
	}
	defer t.endTurn()
	if err != nil {
		return false
	}

	limited, end := ownStatement()
	defer end()

	t.lock = leader.New(t.conn.PgConn(), t.oid, shard.ID{})
	acquired, err := t.lock.TryAcquire(limited)
	if !acquired && err == nil {
		t.lock = nil
	}
	if !acquired || ctx.Err() != nil {
		return false
	}

	t.lockedOn.Store(t.conn)
	return true
}
