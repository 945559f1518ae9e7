package delivery

import (
	"cmp"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"walrelay/checkpoint"
	"walrelay/outbox"
)

// Kafka rejects a whole batch for one invalid record. The first rejection ends the session, because
// the rows must be read again. Later windows keep copies of their rows, so that Resend can find
// such a record by bisection without a restart. This applies to at-least-once only: a rejection
// aborts a Kafka transaction, and a new one needs a new session.

// bisectionLimit is how long a batch keeps bisecting after it has withdrawn its first invalid row. An operator's
// pause takes effect only between batches.
const bisectionLimit = 2 * time.Second

// ResendOptions are what Resend needs from the source.
type ResendOptions struct {
	// CheckLease returns an error if the relay may no longer be the leader.
	CheckLease func() error

	// EncodeRow is the row encoder of a stream's dead-letter buffer. Without it, an invalid row gets no
	// dead letter yet: only stream positions can order that among those of later rows.
	EncodeRow func() []byte

	// Withdraw takes an invalid row out of a batch, and keeps the batch from admitting further rows of its key.
	Withdraw func(ev *outbox.Event, row checkpoint.Row, token uint64, why error) Follows
}

// Follows reports whether a later row of the window must wait for one that was withdrawn. It is called in source order.
type Follows func(later *outbox.Event, token uint64) bool

// resender is the state of Window.Resend.
type resender struct {
	options     ResendOptions
	isRejection func(error) bool // constant once a row is produced
	otherError  atomic.Bool      // a record failed for a reason other than a rejected batch

	enabled bool       // copies includes every row in flight
	copies  []*rowCopy // in source order
	bytes   int64

	awaitsBatch bool // the rows of Isolation are being published, and none was invalid so far
	found       bool // the window failed because of Window.row

	firstWithdrawal time.Time // zero until an invalid row is withdrawn
	cut             bool      // bisectionLimit has passed, so the unsent rows are left to the next batch
}

func (r *resender) disable() {
	r.enabled = false
	r.copies = nil
	r.bytes = 0
}

// EnableResend makes the window keep copies of its rows if Kafka has recently rejected a batch. Call
// it before the first row.
func (w *Window) EnableResend(o ResendOptions) {
	r := &w.resend
	if w.isolation.IsRejection == nil || w.isolation.copyRows <= 0 {
		return
	}

	r.options = o
	r.isRejection = w.isolation.IsRejection
	r.enabled = true
	r.awaitsBatch = len(w.isolation.rows) > 0
}

// NeedsResend reports whether the window has a failure that Resend can handle.
func (w *Window) NeedsResend() bool { return w.Failed() && w.canResend() }

// Broken reports whether the window has a failure that ends the session.
func (w *Window) Broken() bool { return w.Failed() && !w.canResend() }

// WithdrewRejected reports whether Resend has taken an invalid row out of the batch. The next batch
// does not send that row again, so it can follow at once.
func (w *Window) WithdrewRejected() bool { return !w.resend.firstWithdrawal.IsZero() }

func (w *Window) canResend() bool { return w.resend.enabled && !w.resend.otherError.Load() }

// Resend publishes or dead-letters all failed rows in source order, and clears the failure. After an
// error the window is Broken.
func (w *Window) Resend() error {
	rejection := w.failure.Load()
	w.isolation.copyRows = copiedRows

	err := w.bisectCopies()
	if err != nil {
		w.failure.CompareAndSwap(nil, rejection)
		w.resend.disable()
	}
	return err
}

func (w *Window) bisectCopies() error {
	if _, err := w.awaitGroup(); err != nil {
		return err
	}
	w.dropCompleted()

	suspects := len(w.resend.copies)
	if w.isolation.cut { // halving the rest of that batch again could take longer than bisectionLimit
		suspects = 0
	}

	err := bisect(slices.Clone(w.resend.copies), suspects, w.sendGroup, w.rejectCopy, w.completed)
	w.isolation.cut = w.resend.cut
	return err
}

// ResendRejected waits for the rows in flight and calls Resend if a batch is rejected. It returns at
// once if the window keeps no copies.
func (w *Window) ResendRejected() error {
	for w.Flush(false); w.resend.enabled && !w.Drained(); {
		if err := w.wait(w.Drained, nil); err != nil {
			return err
		}
	}

	if w.NeedsResend() {
		return w.Resend()
	}
	return nil
}

// sendGroup produces rows up to the first failure, and waits for their results.
func (w *Window) sendGroup(group []*rowCopy) (rejection, err error) {
	for _, c := range group {
		if w.Failed() {
			break
		}
		if w.completed(c) { // see withdrawCopy
			continue
		}

		if err := w.sendCopy(c); err != nil {
			return nil, err
		}
	}
	return w.awaitGroup()
}

// sendCopy produces or dead-letters a row, unless an earlier one fails meanwhile.
func (w *Window) sendCopy(c *rowCopy) error {
	if err := w.resend.options.CheckLease(); err != nil {
		return err
	}

	blocked := func() bool { return w.deps.DeadLetters.AddIfBlocked(&c.event, c.row, c.event.Position) }
	if w.deadLetterCopy(c, blocked) {
		return nil
	}

	rejection, err := w.publish(&c.event, c.row, c.token)
	switch {
	case errors.Is(err, errResendFirst):
		return nil
	case rejection != nil:
		return w.rejectCopy(c, rejection)
	}

	return err
}

// awaitGroup waits for the result of every produced row. If a batch was rejected, it clears the
// failure and counts the failed rows as unsent.
func (w *Window) awaitGroup() (rejection, err error) {
	for w.Flush(false); !w.Drained(); {
		if w.Failed() && w.deps.Publisher.Waiting() != nil { // an unavailable topic would block all others
			return nil, w.Failure()
		}
		if err := w.wait(w.Drained, nil); err != nil {
			return nil, err
		}
	}

	if w.Broken() {
		return nil, w.Failure()
	}

	w.unsent += int(w.failedRows.Swap(0))
	failure := w.failure.Swap(nil)
	if failure != nil {
		rejection = *failure
	}

	return rejection, nil
}

// rejectCopy dead-letters an invalid row. If that is not possible, it fails the window with that
// row as the cause, and the next session dead-letters the row or halts.
func (w *Window) rejectCopy(c *rowCopy, rejection error) error {
	w.resend.awaitsBatch = false
	if w.deadLetterCopy(c, func() bool { return w.deps.DeadLetters.Reject(&c.event, c.row, c.event.Position, rejection) == nil }) {
		return nil
	}
	if w.withdrawCopy(c, rejection) {
		return nil
	}

	// The cause is reported only if all earlier rows are published, because the relay may halt.
	if earlier, err := w.awaitGroup(); earlier != nil || err != nil {
		w.failure.CompareAndSwap(nil, new(cmp.Or(earlier, rejection)))
		return err
	}

	w.failure.Store(&rejection)
	w.last = c.event.Position
	w.row = c.row
	w.resend.found = true
	return w.Failure()
}

// withdrawCopy takes an invalid row and the later rows of its key out of a batch, so that the others
// can be published and settled. After bisectionLimit, it takes out the later rows of every key. All of those rows
// are unsent. It returns false if the relay must halt at the row.
func (w *Window) withdrawCopy(c *rowCopy, rejection error) bool {
	withdraw := w.resend.options.Withdraw
	if on, _ := w.deps.DeadLetters.Buffer.Enabled(); !on || withdraw == nil || !c.row.IsComplete() {
		return false
	}

	if !w.WithdrewRejected() {
		w.resend.firstWithdrawal = time.Now()
	}
	w.resend.cut = time.Since(w.resend.firstWithdrawal) >= bisectionLimit

	follows := withdraw(&c.event, c.row, c.token, rejection)
	w.unsent--
	for _, later := range w.resend.copies {
		if later.token <= c.token || w.completed(later) {
			continue
		}
		if w.resend.cut || follows(&later.event, later.token) {
			w.Tracker.Withdraw(later.token)
			w.unsent--
		}
	}

	return true
}

// deadLetterCopy calls add, which may buffer a dead letter for an unsent row, with the row's copy
// in place of the stream's current row. It reports whether the row is dead-lettered.
func (w *Window) deadLetterCopy(c *rowCopy, add func() bool) bool {
	if w.resend.options.EncodeRow == nil {
		return false
	}

	buffer := w.deps.DeadLetters.Buffer
	buffer.SetRowEncoder(func() []byte { return c.record })
	defer buffer.SetRowEncoder(w.resend.options.EncodeRow)

	if !add() {
		return false
	}

	w.Tracker.MarkDeadLetter(c.token)
	w.unsent--
	return true
}

// errResendFirst means that a row was not produced, because earlier rows must be resent.
var errResendFirst = errors.New("earlier rows were rejected")

// CutShort reports whether a bisection has ended at its limit, and withdrawn the remaining rows.
func (w *Window) CutShort() bool { return w.resend.cut }
