// Package batch publishes and settles rows that are read from a table in batches: by polling, by a copy, or by a retry of dead letters.
// Users may not rely on this package.
package batch

import (
	"cmp"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/delivery"
	"walrelay/outbox"
	"walrelay/postgres"
)

// Batch holds the rows of one query. Each batch tracks its in-flight rows in its own window, so that
// a late acknowledgement cannot be attributed to a row of another batch.
type Batch struct {
	Window *delivery.Window
	More   bool // the query may have further rows

	// Set by Publish.
	Stuck    bool           // rows were deferred and no other row made progress
	Waiting  map[string]int // number of deferred rows by topic
	Waited   bool           // rows were deferred only after a long wait, so the next poll needs no pause
	deferred bool           // rows of unavailable topics were deferred
	blocked  []orderKey     // keys whose remaining rows were deferred; see OutboxRows.Reject

	waitingSince time.Time // zero until the current row has to wait for the producer

	reader *Reader
	rows   []row
	buffer valueBuffer
	values [][]byte // buffer returned by row
	waiter *checkpoint.Waiter
	wait   delivery.WaitFunc // set by Publish

	record   *Record
	finished atomic.Bool // every published row is settled or listed in record.rows
}

// valueBuffer stores the column values of a batch. The next batch reuses it.
type valueBuffer struct {
	arena []byte // all values, concatenated
	ends  []int  // end offset of each value in arena, or -1 for NULL
}

type row struct {
	from  int   // start offset in the arena
	large bool  // payload and headers exceed the limit and were not read
	fault error // why PostgreSQL cannot send the row
}

// newBatch returns an empty batch that reuses the memory of t.
func newBatch(columns int, t valueBuffer) *Batch {
	return &Batch{values: make([][]byte, columns), buffer: valueBuffer{arena: t.arena[:0], ends: t.ends[:0]}}
}

// open creates the window that tracks the batch's rows in flight. Call it after the last add.
func (b *Batch) open(r *Reader) error {
	tracker := checkpoint.NewTracker(checkpoint.Options{Rows: len(b.rows), Settles: true})
	wait := func(cond func() bool, also <-chan struct{}) error { return b.wait(cond, also) }
	b.reader = r
	b.Window = delivery.NewWindow(r.table.Deps, r.table.Isolation, r.Conn.Session, tracker, b, wait)
	b.waiter = tracker.NewWaiter()
	return tracker.Open(0, 0)
}

// Len returns the number of rows.
func (b *Batch) Len() int { return len(b.rows) }

// rowOverhead is roughly the memory of a row in flight besides its values.
const rowOverhead = 1 << 10

// footprint estimates the memory of the batch in flight, which holds each value as a row and as a record.
func (b *Batch) footprint() int64 { return int64(2*len(b.buffer.arena) + rowOverhead*len(b.rows)) }

// Deferred reports whether Publish has left rows to the next batch.
func (b *Batch) Deferred() bool { return b.deferred || b.blocked != nil }

// rowWait returns the time since its first call for the current row.
func (b *Batch) rowWait() time.Duration {
	if b.waitingSince.IsZero() {
		b.waitingSince = time.Now()
	}
	return time.Since(b.waitingSince)
}

// add copies one row of the result.
func (b *Batch) add(values [][]byte, large bool) {
	t := &b.buffer
	from := len(t.arena)

	for _, v := range values {
		t.arena = append(t.arena, v...)
		end := len(t.arena)
		if v == nil {
			end = -1
		}
		t.ends = append(t.ends, end)
	}

	b.rows = append(b.rows, row{from: from, large: large})
}

// row returns the values of row i. They are valid until the next call.
func (b *Batch) row(i int) [][]byte {
	from := b.rows[i].from
	for k, end := range b.buffer.ends[i*len(b.values) : (i+1)*len(b.values)] {
		if end < 0 {
			b.values[k] = nil
			continue
		}
		b.values[k] = b.buffer.arena[from:end:end]
		from = end
	}
	return b.values
}

// Event decodes row i in place, so call it once per row. The event is valid until the next call. If
// fault is set, the row is unpublishable and the event may be incomplete.
func (b *Batch) Event(i int) (ev *outbox.Event, fault, err error) {
	read := &b.rows[i]
	ev, fault = b.reader.decoder.Row(b.row(i), read.large)
	if _, partial := errors.AsType[*decoder.RowError](fault); fault != nil && !partial {
		return nil, nil, fault
	}
	if check := b.reader.query.Check; check != nil {
		fault = cmp.Or(check(ev), fault)
		if _, fatal := errors.AsType[*postgres.FatalError](fault); fatal {
			return nil, nil, fault
		}
	}

	switch {
	case read.fault != nil:
		fault = read.fault
	case fault == nil && read.large:
		fault = &delivery.TooLargeError{Limit: b.reader.table.Deps.RowLimit}
	}

	return ev, fault, nil
}

// PeekRows identifies the rows from copies of them. It omits those that cannot be decoded at all, which Publish reports.
func (b *Batch) PeekRows(identify func(*outbox.Event) checkpoint.Row) []checkpoint.Pending {
	rows := make([]checkpoint.Pending, 0, b.Len())
	for i := range b.Len() {
		values := b.row(i)
		for k := range values {
			values[k] = slices.Clone(values[k])
		}
		if ev, _ := b.reader.decoder.Row(values, b.rows[i].large); ev != nil {
			rows = append(rows, checkpoint.Pending{Row: identify(ev)})
		}
	}
	return rows
}

// Acked implements Acker. It runs on the Kafka client's goroutine.
func (b *Batch) Acked(token uint64, err error) { b.Window.Complete(token, err) }

// Save implements Acker. It lists the published, unsettled rows in the exactly-once
// checkpoint record. Those of this batch come from its tracker until settleBatch has moved the
// remaining ones to record.rows.
func (b *Batch) Save(token uint64, to *checkpoint.Record) {
	over := b.finished.Load() // load first: once it is true, record.rows is up to date
	rows := to.Unsettled
	ahead := to.Ahead
	*to = checkpoint.Record{Ahead: ahead}

	if !over {
		b.Window.Tracker.FillRecord(token, to)
	}

	published := to.Ahead[len(ahead):]
	*to = b.record.stream
	to.Unsettled = append(append(rows, *b.record.rows.Load()...), published...)
	to.Ahead = append(ahead, to.Ahead...)
}

// Record is the exactly-once checkpoint record while batches are published. It lists the
// published, unsettled rows, and preserves the stream's position, without which a later stream
// would redeliver events.
type Record struct {
	stream checkpoint.Record                    // the restored record, without its unsettled rows
	rows   atomic.Pointer[[]checkpoint.Pending] // Save reads it on another goroutine
}

// Restore replaces the contents of the record.
func (r *Record) Restore(from checkpoint.Record) {
	r.rows.Store(new(from.Unsettled))
	from.Unsettled = nil
	r.stream = from
}

// Current returns the contents of the record between two batches.
func (r *Record) Current() checkpoint.Record {
	saved := r.stream
	if rows := r.rows.Load(); rows != nil {
		saved.Unsettled = slices.Clone(*rows)
	}
	return saved
}
