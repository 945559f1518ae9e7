// Package checkpoint decides which LSN may be confirmed to PostgreSQL. A Tracker computes it (the watermark),
// and a Record is the checkpoint of exactly-once delivery. Users may rely only on AfterPublish and its values.
//
// A row is resolved once Kafka has acknowledged it or its dead letter is written. To settle a row
// is to mark it as published or delete it. A session is one run of a source (streaming or polling)
// on one set of connections. A token is the sequence number that a Tracker gives a row.
//
// The tracker does no I/O and has no clock, goroutine or logger. It only compares LSNs that the
// server sent, and never computes one.
package checkpoint

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/jackc/pglogrepl"

	"walrelay/outbox"
)

// MaxRows is the maximum capacity of a tracker. It lets the number of in-flight rows and their size
// share one atomic word.
const MaxRows = 1 << 22

// Options configures a Tracker.
type Options struct {
	Rows    int           // capacity in unsettled rows, 1 to MaxRows; rounded up
	Window  int           // maximum duplicates after a crash (see MarkPersisted); 0 is unlimited
	Start   pglogrepl.LSN // the slot's confirmed LSN, and the minimum of Confirmable
	Settles bool          // false if published rows need no UPDATE or DELETE (keep mode)

	// StartPosition is the stream position at which tracking starts. All rows before it are settled.
	StartPosition outbox.Position

	// Strict keeps a settled row in the ring, and thus in the checkpoint record, until the position
	// in walrelay_state or the replication slot has passed it, even if the ring is full. A row
	// dropped earlier could be duplicated after a crash. A transaction larger than the ring then
	// makes progress only if positions are stored.
	Strict bool
}

// Tracker computes the watermark of one session. Confirmable never passes a transaction until it
// and all earlier ones are completely received, and all their rows are resolved and settled.
//
// A row is first in flight, then resolved, then settled. A dead letter is resolved when it is written, and
// normally settled too. Each row occupies a ring cell from Add until it leaves the published list (see
// PublishedRows). If rows cannot be settled, for example during a LOCK TABLE, the ring fills and
// stops the source, which bounds memory.
//
// Only the source's goroutine calls Open, the Add methods, MarkDeadLetter, Skip,
// Close, Idle and Available. One settling goroutine calls Pending, PendingAfter, Settled, DeadLetterWritten,
// MarkProgressStored and MarkProgressReplicated. Any goroutine may call Done and the accessors. A
// tracker cannot be reset: each session creates its own.
type Tracker struct {
	ring    *ring
	window  int
	settles bool
	strict  bool
	waiters atomic.Pointer[[]*Waiter]

	keepAcknowledged atomic.Bool

	_      [64]byte // keeps the source's per-row writes off the cache line that Done reads
	source struct {
		next    uint64 // token of the next row
		first   uint64 // token of the first row of the open transaction
		ordinal uint32 // Insert messages so far in the open transaction
		open    bool
		key     KeyHash   // hash of the next row's record key; set by OrderBy
		day     DayHint   // of the next row; set by CreatedAt
		flags   cellFlags // of the next row; set by AddUnlisted
		xid     uint32    // id of the open transaction
		final   pglogrepl.LSN
		lastEnd pglogrepl.LSN
	}
	tail        atomic.Uint64 // copy of source.next; other goroutines may read the cells below it
	textSize    atomic.Int64  // encoded size of Row.Text of all rows in the ring
	deadLetters atomic.Int64

	_        [64]byte      // gives inFlight, which two goroutines write, its own cache line
	inFlight atomic.Uint64 // unacknowledged rows << 40 | their bytes

	_         [64]byte
	head      atomic.Uint64 // copy of mu.listed; the cells below it are free
	settled   atomic.Uint64 // number of settled rows
	persisted atomic.Uint64 // first token that may be published again after a crash

	// The cursors are tokens (row sequence numbers). They advance lazily when they are read, so
	// that Done needs no lock.
	mu struct {
		sync.Mutex
		resolved   uint64 // first row that is neither acknowledged nor in the dead-letter table
		settleable uint64 // first token that is still in flight; ≥ resolved
		settled    uint64 // first token that is not settled; ≤ resolved
		txnSettled uint64 // first token of the oldest unsettled transaction; ≤ settled
		reported   uint64 // txnSettled as of the latest standby status update
		confirmed  uint64 // txnSettled as of the update before that, which the server has received
		listed     uint64 // oldest row that is still in the ring; ≤ settled
		stored     uint64 // first token after the position stored in the database

		txns        queue
		confirmable pglogrepl.LSN
		listStart   outbox.Position // stream position at which the rows in the ring start
	}
}

// cell holds one row. state is written last, so a reader that finds its token there also sees the
// other fields.
type cell struct {
	state   atomic.Uint64 // token << 3 | one of the states below
	size    atomic.Uint32 // bytes in flight
	flags   cellFlags
	key     KeyHash
	ordinal uint32 // index among the transaction's Insert messages
	xid     uint32
	final   pglogrepl.LSN // final LSN of the transaction's Begin message
	row     Row
}

// cellFlags share two bytes with the row's DayHint, because a larger cell would change RowBytes.
type cellFlags uint16

const (
	unlisted      cellFlags = 1 << iota // the row may not be on Kafka, so no list of published rows has it
	letterWritten                       // its dead letter is stored, so the published position may pass it
	recovered                           // an earlier session published the row

	flagBits = iota // the DayHint has the bits above these
)

func (c *cell) is(flag cellFlags) bool { return c.flags&flag != 0 }

func (c *cell) resolvedLocked() bool {
	state := c.state.Load() & stateMask
	if state == stateDeadLetter {
		return c.is(letterWritten)
	}
	return state >= stateResolved
}

// RowBytes is a tracker's memory per row in the worst case: a cell and a single-row transaction.
const RowBytes = 72 + 16

const (
	stateInFlight = iota
	stateDeadLetter
	stateResolved
	stateSettled
	stateUnpublished // finished without being published: dead-lettered or withdrawn
	stateBits        = 3
	stateMask        = 1<<stateBits - 1
)

const (
	bytesBits = 40 // low bits of inFlight that count bytes, enough for a terabyte
	oneRow    = 1 << bytesBits
	bytesMask = oneRow - 1
)

// NewTracker returns a tracker for one session. It panics if o.Rows is out of range.
func NewTracker(o Options) *Tracker { return newTracker(o, chunkRows) }

func newTracker(o Options, chunk int) *Tracker {
	if o.Rows < 1 || o.Rows > MaxRows {
		panic(fmt.Sprintf("checkpoint: tracker capacity %d is not between 1 and %d", o.Rows, MaxRows))
	}
	t := &Tracker{ring: newRing(o.Rows, chunk), window: o.Window, settles: o.Settles, strict: o.Strict}
	t.waiters.Store(new([]*Waiter))

	// Tokens start at 1, so that a zeroed cell matches none.
	t.source.next = 1
	t.mu.resolved = 1
	t.mu.settleable = 1
	t.mu.settled = 1
	t.mu.txnSettled = 1
	t.mu.listed = 1
	t.mu.stored = 1
	t.tail.Store(1)
	t.head.Store(1)
	t.persisted.Store(1)

	t.mu.txns = newQueue(min(o.Rows, chunk))
	t.mu.confirmable = o.Start
	t.mu.listStart = o.StartPosition
	return t
}

func pack(token, state uint64) uint64 { return token<<stateBits | state }

func (t *Tracker) cell(token uint64) *cell { return t.ring.cell(token) }

// Stats holds a tracker's counters, for metrics.
type Stats struct {
	SettledLSN    pglogrepl.LSN // the value of Confirmable
	InFlightRows  int           // produced but not acknowledged
	InFlightBytes int64
	Unsettled     int // published or dead-lettered, but not yet marked or deleted
}

// Stats returns the current counters. They are not read atomically as a group.
func (t *Tracker) Stats() Stats {
	rows, size := t.loadInFlight()
	return Stats{InFlightRows: rows, InFlightBytes: size, Unsettled: t.Unsettled(), SettledLSN: t.Confirmable()}
}

// InFlight returns the number of rows that are produced but not acknowledged.
func (t *Tracker) InFlight() int {
	rows, _ := t.loadInFlight()
	return rows
}

// Unsettled returns the number of published rows and dead letters that are waiting to be settled.
func (t *Tracker) Unsettled() int {
	if !t.settles {
		return int(t.deadLetters.Load())
	}

	settled := t.settled.Load()
	inFlight := uint64(t.InFlight())

	// The loads are not atomic as a group, so a row can be subtracted twice.
	return max(0, int(t.tail.Load()-1-settled-inFlight))
}

func (t *Tracker) loadInFlight() (rows int, size int64) {
	f := t.inFlight.Load()
	return int(f >> bytesBits), int64(f & bytesMask)
}

// ErrToken reports a bug in the caller: the token was acknowledged twice, settled before it was
// acknowledged, or never issued. The tracker is unchanged.
var ErrToken = errors.New("token is stale or unknown")

// Done records that Kafka acknowledged the row, and releases its in-flight bytes. It takes no lock,
// because it runs in the producer's callback.
//
// Late acknowledgements are harmless. One from a finished session goes to that session's tracker,
// and one for a reused cell fails because the cell's state includes the token.
func (t *Tracker) Done(token uint64) error {
	s := t.cell(token)
	inFlight := pack(token, stateInFlight)
	if s.state.Load() != inFlight {
		return fmt.Errorf("acknowledge row %d: %w", token, ErrToken)
	}

	size := uint64(s.size.Load()) // read first: the cell may be reused after the swap
	if !s.state.CompareAndSwap(inFlight, pack(token, stateResolved)) {
		return fmt.Errorf("acknowledge row %d: %w", token, ErrToken)
	}

	t.inFlight.Add(-(oneRow | size))
	t.Wake()
	return nil
}

// Waiter wakes one goroutine when a row is acknowledged, settled or released. To avoid missing a
// change, call Arm, check the tracker, and then receive from C. Spurious wake-ups are possible.
type Waiter struct {
	C     <-chan struct{}
	c     chan struct{}
	armed atomic.Bool
}

// NewWaiter registers a waiter for the lifetime of the tracker. Each waiting goroutine needs its
// own.
func (t *Tracker) NewWaiter() *Waiter {
	c := make(chan struct{}, 1)
	w := &Waiter{C: c, c: c}

	t.mu.Lock()
	defer t.mu.Unlock()

	waiters := append(append([]*Waiter(nil), *t.waiters.Load()...), w)
	t.waiters.Store(&waiters)
	return w
}

// Arm requests one wake-up.
func (w *Waiter) Arm() { w.armed.Store(true) }

// Wake wakes all armed waiters without blocking. A full channel already has a wake-up pending.
func (t *Tracker) Wake() {
	for _, w := range *t.waiters.Load() {
		if !w.armed.Load() {
			continue
		}

		if w.armed.CompareAndSwap(true, false) {
			select {
			case w.c <- struct{}{}:
			default:
			}
		}
	}
}

// Confirmable returns the highest LSN that may be reported to PostgreSQL as flushed.
// All transactions up to it are received, resolved and settled. It never decreases, and is always
// the end of a commit record, the LSN of a keepalive, or Options.Start.
func (t *Tracker) Confirmable() pglogrepl.LSN { return t.Watermark().LSN }

// advanceLocked moves the cursors past the rows and transactions that have completed since the last
// call. Each cursor visits a row once, so the amortised cost is constant.
func (t *Tracker) advanceLocked() {
	tail := t.tail.Load()
	for t.mu.resolved < tail && t.cell(t.mu.resolved).resolvedLocked() {
		t.mu.resolved++
	}

	t.mu.settleable = max(t.mu.settleable, t.mu.resolved)
	for t.deadLetters.Load() > 0 && t.mu.settleable < tail && t.cell(t.mu.settleable).state.Load()&stateMask >= stateDeadLetter {
		t.mu.settleable++
	}

	if !t.settles {
		t.mu.settled = t.mu.resolved
	}

	for t.mu.settled < t.mu.resolved && t.cell(t.mu.settled).state.Load()&stateMask >= stateSettled {
		t.mu.settled++
	}

	for q := &t.mu.txns; q.len() > 0 && q.at(0).last <= t.mu.settled; q.pop() {
		t.mu.confirmable = max(t.mu.confirmable, q.at(0).upTo)
		t.mu.txnSettled = q.at(0).last
	}
}

// Pending is a published or dead-lettered row that has to be settled.
type Pending struct {
	Token uint64
	Row   Row
	XID   uint32 // distinguishes a row that is not visible yet from a deleted one; 0 if polled

	DeadLettered bool // the row is not published, and its dead letter has to be written

	Key KeyHash
	Day DayHint
}

// Pending appends up to limit unsettled rows to dst, oldest first. It stops at the first row that
// is still in flight.
func (t *Tracker) Pending(dst []Pending, limit int) []Pending { return t.PendingAfter(dst, 0, limit) }

// PendingAfter is like Pending, but starts after the given token. It lets the caller page past a
// batch of locked rows.
func (t *Tracker) PendingAfter(dst []Pending, after uint64, limit int) []Pending {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.advanceLocked()
	for token := max(t.mu.settled, after+1); token < t.mu.settleable && limit > 0; token++ {
		s := t.cell(token)
		state := s.state.Load() & stateMask
		if state != stateDeadLetter && (state != stateResolved || !t.settles) {
			continue
		}
		dst = append(dst, Pending{Token: token, Row: s.row, XID: s.xid, DeadLettered: state == stateDeadLetter, Key: s.key, Day: DayHint(s.flags >> flagBits)})
		limit--
	}

	return dst
}

// Settled records that the statement that settled the row has committed. Rows may be settled in any
// order, but Confirmable never passes the oldest unsettled one.
func (t *Tracker) Settled(token uint64) error {
	s := t.cell(token)
	switch {
	case t.settles && s.state.CompareAndSwap(pack(token, stateResolved), pack(token, stateSettled)):
	case s.state.CompareAndSwap(pack(token, stateDeadLetter), pack(token, stateUnpublished)):
		t.deadLetters.Add(-1)
	default:
		return fmt.Errorf("settle row %d: %w", token, ErrToken)
	}

	t.settled.Add(1)
	t.Wake()
	return nil
}

// DeadLetterWritten resolves a row that has its dead letter, but could not be settled with it. PublishedPosition can then pass it.
func (t *Tracker) DeadLetterWritten(token uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.cell(token).flags |= unlisted | letterWritten
}

// Oldest returns the first row in stream order that is neither acknowledged by Kafka nor written to
// the dead-letter table, if there is one.
func (t *Tracker) Oldest() (row Row, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.advanceLocked()
	if t.mu.resolved == t.tail.Load() {
		return Row{}, false
	}
	return t.cell(t.mu.resolved).row, true
}
