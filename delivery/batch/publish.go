package batch

import (
	"context"
	"errors"
	"time"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/internal/logonce"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/settle"
	"walrelay/postgres/statement"
	"walrelay/sink"
)

// Publisher reads a batch of rows with a query, produces it, waits for Kafka and settles it. It
// owns no connection, lock or goroutine, and has no record in flight after a successful call.
type Publisher struct {
	*Reader
	settler Settler
	rows    RowHandler
	Check   func(context.Context, *Batch) error // optional; an error keeps the whole batch from being published

	// OnPublished, if set, receives the acknowledged and dead-lettered rows of a batch before they are settled.
	OnPublished func(context.Context, []checkpoint.Pending) error

	Record     *Record
	AlsoListed []checkpoint.Pending // unsettled rows of other publishers, which Record must keep

	InheritedIDs bool // Unsettled has rows of an earlier session that only a reusable id identifies
	outcomes     []settle.Outcome
	retryAt      time.Time // next attempt to settle the unsettled rows
	backoff      time.Duration
	began        time.Time
	logged       logonce.Messages
}

// RowHandler is what differs between publishing outbox rows and retrying dead letters.
type RowHandler interface {
	// Begin is called before the first row of a batch.
	Begin(*Batch)
	// Identify returns the row that the Settler gets for an event.
	Identify(*outbox.Event) checkpoint.Row
	// Admit reports whether the row may be produced. If so, it is the next to be added to the window.
	Admit(*Batch, *outbox.Event, checkpoint.Row) bool
	// Reject dead-letters or withdraws an unpublishable row. An error ends the batch.
	Reject(b *Batch, ev *outbox.Event, row checkpoint.Row, token uint64, why error) error
}

// NewPublisher prepares the statements of the settler and the query.
func NewPublisher(ctx context.Context, conn *LockedConn, q Query, s Settler, rows RowHandler) (*Publisher, error) {
	limited, done := postgres.WithTimeout(ctx)
	defer done()

	if err := s.Prepare(limited); err != nil {
		return nil, err
	}

	reader, err := NewReader(ctx, conn, q)
	return &Publisher{Reader: reader, settler: s, rows: rows, Record: &conn.Table.Record, backoff: retryMin, began: time.Now()}, err
}

// Publish produces a batch that Read has returned, and settles it. Rows of unavailable topics are
// deferred: the next Read returns them again, before any later row of their topic. If stopCtx is
// cancelled, Publish stops between two rows. After an error, records may still be in flight.
func (p *Publisher) Publish(stopCtx, abortCtx context.Context, b *Batch) error {
	if p.Check != nil {
		if err := p.Check(abortCtx, b); err != nil {
			return err
		}
	}

	if p.Conn.VerifyLock != nil { // a new leader may have published these rows since the read
		if err := p.Conn.Ping(abortCtx); err != nil {
			return err
		}
	}

	b.record = p.Record
	err := p.produce(stopCtx, abortCtx, b)
	if p.Conn.IsClosed() || abortCtx.Err() != nil {
		return delivery.Leaving(b.Window.HoldsSent(), errors.Join(err, abortCtx.Err()))
	}
	if errors.Is(err, errUnverified) && !p.table.Deps.Guarantee.Transactional() {
		p.awaitSent(abortCtx, b)
	}

	// Settle even after a failure, so that acknowledged rows are not redelivered.
	err = errors.Join(err, p.settleBatch(abortCtx, b))
	return delivery.Leaving(b.Window.HoldsSent(), err)
}

// sentLimit is how long awaitSent waits for responses.
const sentLimit = time.Second

// awaitSent stops sending after the lock's connection has failed, and waits for the responses to the
// requests that were already sent. Their rows can still be settled, which avoids duplicates.
func (p *Publisher) awaitSent(abortCtx context.Context, b *Batch) {
	p.table.Deps.Lease.Revoke()
	ctx, done := context.WithTimeout(abortCtx, sentLimit)
	defer done()

	for b.waiter.Arm(); !b.Window.Drained() && ctx.Err() == nil; b.waiter.Arm() {
		select {
		case <-b.waiter.C:
		case <-ctx.Done():
		}
	}
}

// inFlightPing is how often the lock is verified while records wait for Kafka. If its connection has
// been closed, a standby can take over within a second, and they must not be sent after that.
const inFlightPing = 200 * time.Millisecond

// errDeferred stops a batch early. The next poll reads its remaining rows again.
var errDeferred = errors.New("deferred to the next poll")

// produce sends a batch to Kafka and waits for the acknowledgements.
func (p *Publisher) produce(stopCtx, abortCtx context.Context, b *Batch) error {
	w := b.Window
	b.wait = p.waitOrDefer(stopCtx, abortCtx, b)
	err := p.produceRows(stopCtx, b)
	if errors.Is(err, errDeferred) {
		err = nil
	}

	// Even after an error, the records that were sent must be answered.
	if waitErr := p.awaitResponses(abortCtx, b); waitErr != nil {
		return errors.Join(waitErr, err)
	}
	if w.Failed() {
		err = w.Failure()
		// After these two errors, no later record of the partition was acknowledged, so those of other partitions can be
		// settled. Sending them again would use up a quota.
		if !errors.Is(err, sink.ErrAbandoned) && !errors.Is(err, sink.ErrOverQuota) {
			return err
		}
	}

	w.FinishIsolation()
	for _, token := range w.Tracker.InFlightTokens() { // never sent to Kafka, abandoned, or over the quota
		w.Tracker.Withdraw(token)
	}
	b.Stuck = b.deferred && len(w.Tracker.Pending(nil, 1)) == 0
	return err
}

// waitOrDefer returns how the window of a batch waits.
func (p *Publisher) waitOrDefer(stopCtx, abortCtx context.Context, b *Batch) delivery.WaitFunc {
	began := time.Now()
	return func(cond func() bool, also <-chan struct{}) error {
		if stopCtx.Err() != nil || b.Window.Broken() {
			return errDeferred
		}
		if also == nil && p.table.Deps.Publisher.Waiting() != nil { // records for an unavailable topic get no acknowledgement
			return errDeferred
		}

		// If the producer still has no room after leader.PingInterval, a pooled table leaves the rest of its batch to a
		// later poll. That frees the batch's memory for the other tables, and lets this one apply a pause or a retry.
		if also != nil && time.Since(began) >= leader.PingInterval && statement.IsShared(p.Conn.Conn) {
			b.deferred = true
			return errDeferred
		}

		// Exactly-once cannot queue the records of an unavailable topic, so it defers the batch to apply a pause.
		if also != nil && p.table.Deps.Guarantee.Transactional() && b.rowWait() >= leader.PingInterval {
			b.deferred = true
			b.Waited = true
			return errDeferred
		}
		return p.waitFor(abortCtx, b, cond, stopCtx.Done(), also)
	}
}

func (p *Publisher) produceRows(stopCtx context.Context, b *Batch) error {
	p.rows.Begin(b)
	for i := 0; i < b.Len() && !b.Window.Broken() && stopCtx.Err() == nil; i++ {
		b.waitingSince = time.Time{}
		if err := p.produceRow(b, i); err != nil {
			return err
		}
		if b.Window.CutShort() { // further rows could overtake the withdrawn ones
			break
		}
	}
	return b.Window.ResendRejected()
}

// awaitResponses waits for Kafka, and meanwhile takes back the records whose topics are unavailable.
func (p *Publisher) awaitResponses(abortCtx context.Context, b *Batch) error {
	kafka := p.table.Deps.Publisher
	b.Window.Flush(false) // no more rows follow, so do not linger
	b.Waiting = kafka.Waiting()

	answered := func() bool {
		if b.Window.DiscardQueued() > 0 {
			b.deferred = true
		}
		return b.Window.Drained()
	}

	for !answered() {
		if err := p.waitFor(abortCtx, b, answered, nil, kafka.Wake()); err != nil {
			return err
		}
	}

	return nil
}

// produceRow produces, dead-letters or defers row i.
func (p *Publisher) produceRow(b *Batch, i int) error {
	if err := p.Conn.Table.Deps.Lease.Check(); err != nil {
		return err
	}

	ev, fault, err := b.Event(i)
	if err != nil {
		return err
	}

	b.Window.KeepOrder(ev)
	row := p.rows.Identify(ev)
	if !p.rows.Admit(b, ev, row) {
		return nil
	}

	rejection := b.Window.CheckPublishable(ev, row, fault)
	token := b.Window.Tracker.Add(row, ev.Size)
	if rejection == nil {
		rejection, err = b.Window.Produce(ev, row, token)
	}
	if err != nil {
		return err
	}
	if rejection == nil {
		return nil
	}

	return p.rows.Reject(b, ev, row, token, rejection)
}

// waitFor returns if cond is true, Kafka responds, a channel is ready or a ping was due. Callers
// recheck their condition, and must stop producing after an error.
func (p *Publisher) waitFor(abortCtx context.Context, b *Batch, cond func() bool, stop, also <-chan struct{}) error {
	b.waiter.Arm()
	if cond() {
		return nil
	}

	verify, err := p.table.Waiter.Await(abortCtx, Awaited{Acked: b.waiter.C, Stop: stop, Also: also,
		VerifyIn: inFlightPing - min(inFlightPing/2, time.Since(p.Conn.VerifiedAt)), Bytes: b.footprint()})
	switch {
	case err != nil:
		return err
	case verify:
		return p.Conn.Ping(abortCtx)
	}

	return p.Conn.PingIfDue(abortCtx) // a series of prompt responses never lets VerifyIn expire
}
