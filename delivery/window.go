package delivery

import (
	"bytes"
	"errors"
	"sync/atomic"

	"walrelay/checkpoint"
	"walrelay/outbox"
)

// Window holds the rows in flight of one streaming session or one polled batch.
//
// The caller adds a row to Tracker, calls CheckPublishable and Produce, and calls DeadLetter if
// either rejects the row. Complete runs on the Kafka client's goroutine, and all other methods on
// the session's.
type Window struct {
	Tracker *checkpoint.Tracker

	deps      *Deps
	isolation *Isolation
	session   Session
	acker     Acker
	wait      WaitFunc

	failure    atomic.Pointer[error] // the first produce error
	failedRows atomic.Int64          // failed records, which stay in flight in Tracker

	last       outbox.Position // position of the last produced row
	row        checkpoint.Row  // the last produced row
	unsent     int             // rows in flight in Tracker that were not sent to Kafka
	needsFlush bool            // records may be lingering in the producer

	isolating bool // rows of a rejected batch are being resent to find the invalid one
	groupRows int  // while isolating: rows resent since the window was last empty

	resend resender
}

// A WaitFunc blocks until cond is true or the channel also is ready, and may return early. The channel is nil
// when waiting for acknowledgements. After an error, neither the current row nor any later one is produced.
type WaitFunc func(cond func() bool, also <-chan struct{}) error

// NewWindow returns an empty window. The acker must forward outcomes to Complete.
func NewWindow(deps *Deps, isolation *Isolation, session Session, tracker *checkpoint.Tracker, acker Acker, wait WaitFunc) *Window {
	return &Window{Tracker: tracker, deps: deps, isolation: isolation, session: session, acker: acker, wait: wait}
}

// KeepOrder makes the row that is added next settle after the earlier rows of the event's key. It also notes the row's day.
func (w *Window) KeepOrder(ev *outbox.Event) {
	w.Tracker.OrderBy(w.deps.OrderKey(ev))
	w.Tracker.CreatedAt(ev.CreatedAt)
}

// CheckPublishable returns an error if the row is already known to be unpublishable. fault is the
// source's decoding error, if any.
func (w *Window) CheckPublishable(ev *outbox.Event, row checkpoint.Row, fault error) error {
	switch {
	case fault != nil:
		return fault
	case ev.Size > w.deps.RowLimit:
		return &TooLargeError{bytes: ev.Size, Limit: w.deps.RowLimit}
	}
	return w.deps.DeadLetters.Buffer.Rejection(row)
}

// Produce sends the row to Kafka. rejection is set if the row is unpublishable. err ends the
// session, and the next session reads the row again.
func (w *Window) Produce(ev *outbox.Event, row checkpoint.Row, token uint64) (rejection, err error) {
	w.unsent++
	if ev.PartitionKey != nil && w.session.ShardedByAggregateID && !bytes.Equal(ev.PartitionKey, ev.AggregateID) {
		return nil, w.deps.Outbox.UnshardedKeyError(row.ID())
	}

	if err := w.isolate(row); err != nil {
		return nil, err
	}

	w.copyRow(ev, row, token)
	rejection, err = w.publish(ev, row, token)
	if errors.Is(err, errResendFirst) {
		err = w.Resend() // includes this row
	}
	if rejection != nil {
		w.unsent--
	} else if err == nil {
		w.deps.Metrics.Received.Inc()
	}

	return rejection, err
}

// publish passes an unsent row to the publisher, and waits while that is busy.
func (w *Window) publish(ev *outbox.Event, row checkpoint.Row, token uint64) (rejection, err error) {
	for {
		if w.NeedsResend() {
			return nil, errResendFirst
		}
		if w.Broken() {
			return nil, w.Failure()
		}

		err := w.deps.Publisher.Publish(ev, token, w.acker)
		if err == nil {
			break
		}

		// An earlier failure may be the cause of this error, and must be reported first.
		if !errors.Is(err, ErrPending) && w.failure.Load() == nil {
			return err, nil
		}

		if err := w.wait(w.Failed, w.deps.Publisher.Wake()); err != nil {
			return nil, err
		}
	}

	w.unsent--
	w.groupRows++
	w.last = ev.Position
	w.row = row
	w.needsFlush = true
	delete(w.isolation.rows, row)
	return nil, nil
}

// isolate keeps each group of rows resent from a rejected batch alone in flight, so that another
// rejection can be attributed to that group. If row starts or follows such a group, it waits for
// all outstanding acknowledgements.
func (w *Window) isolate(row checkpoint.Row) error {
	if w.resend.enabled {
		return nil
	}

	_, isolated := w.isolation.rows[row]
	for w.endsGroup(isolated) {
		if w.Drained() && !w.Failed() {
			w.FinishIsolation()
			w.isolating = isolated
			w.groupRows = 0
			break
		}

		w.Flush(false)
		if err := w.wait(w.Drained, nil); err != nil {
			return err
		}
	}

	return nil
}

// endsGroup reports whether the next row must not be in flight together with those before it.
func (w *Window) endsGroup(isolated bool) bool {
	groupIsFull := isolated && w.groupRows >= w.isolation.groupSize
	return isolated != w.isolating || groupIsFull
}

// FinishIsolation returns to normal batching if Kafka has acknowledged every row that was resent
// from a rejected batch.
func (w *Window) FinishIsolation() {
	allResent := w.resend.awaitsBatch && w.unsent == 0
	if (w.isolating || allResent) && len(w.isolation.rows) == 0 && w.Drained() && !w.Failed() {
		w.isolating = false
		w.resend.awaitsBatch = false
		w.groupRows = 0
		w.deps.Log.Info("every event of the rejected batch is published")
	}
}

// DeadLetter buffers the row for the dead-letter table. It returns a *PoisonError if the relay must
// halt instead.
func (w *Window) DeadLetter(ev *outbox.Event, row checkpoint.Row, token uint64, at outbox.Position, why error) error {
	if halt := w.deps.DeadLetters.Reject(ev, row, at, why); halt != nil {
		w.unsent++
		return halt
	}
	w.Tracker.MarkDeadLetter(token)
	return nil
}

// Flush sends lingering records. During a backlog, large batches matter more than latency, so it
// flushes only if the rows of a rejected batch are being resent.
func (w *Window) Flush(backlog bool) {
	if w.needsFlush && (!backlog || w.isolating) {
		w.needsFlush = false
		w.deps.Publisher.Flush()
	}
}

// Complete records Kafka's response for a row. It returns an error only for the window's first
// failure.
func (w *Window) Complete(token uint64, err error) (failure error) {
	if err == nil {
		err = w.Tracker.Done(token)
	}
	if err == nil {
		return nil
	}

	if r := &w.resend; r.isRejection != nil && !r.isRejection(err) {
		r.otherError.Store(true)
	}

	first := w.failure.CompareAndSwap(nil, new(err))
	w.failedRows.Add(1) // after the store above, so that Failed is accurate once Drained is true
	w.Tracker.Wake()

	if !first {
		return nil
	}

	return err
}

// Outstanding returns the number of produced rows without a response.
func (w *Window) Outstanding() int { return w.Tracker.InFlight() - w.unsent - int(w.failedRows.Load()) }

// Drained reports whether Kafka has responded to every produced row.
func (w *Window) Drained() bool { return w.Outstanding() <= 0 }

// LastProduced returns the position of the last produced row, which is zero unless it came from the stream.
func (w *Window) LastProduced() outbox.Position { return w.last }

// HoldsSent reports whether a row has been sent to Kafka, and is not settled.
func (w *Window) HoldsSent() bool {
	return w.Tracker.InFlight() > w.unsent || w.Tracker.Unsettled() > 0
}

// DiscardQueued withdraws the rows of unavailable topics and returns their number.
func (w *Window) DiscardQueued() int {
	n := w.deps.Publisher.DiscardQueued()
	w.unsent += n
	return n
}

// Failed reports whether a record has failed.
func (w *Window) Failed() bool { return w.failure.Load() != nil }

// Failure returns the first failure as a *PublishError, or nil. It remembers the window, so that
// Isolation.Start can select its unacknowledged rows for resending.
func (w *Window) Failure() error {
	f := w.failure.Load()
	if f == nil {
		return nil
	}

	w.isolation.failed = w
	sentAlone := w.isolating && w.groupRows == 1
	return &PublishError{Last: w.last, Row: w.row, Alone: w.resend.found || sentAlone, Err: *f}
}
