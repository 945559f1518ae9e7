package polling

import (
	"hash/maphash"
	"slices"
	"sync/atomic"

	"walrelay/checkpoint"
	"walrelay/internal/engine/delivery"
	"walrelay/outbox"
)

// batch holds the rows of one poll. Each batch tracks its in-flight rows in its own window, so that
// a late acknowledgement cannot be attributed to a row of another poll.
type batch struct {
	window  *delivery.Window
	rows    []row
	columns int
	buffer  valueBuffer
	values  [][]byte // buffer returned by row
	waiter  *checkpoint.Waiter

	// Owned by the session's goroutine.
	deferred  bool           // rows of unavailable topics were deferred to the next poll
	stuck     bool           // rows were deferred and no other row made progress
	waiting   map[string]int // number of deferred rows by topic
	orderKeys []orderKey     // one per row added to the tracker, indexed by its token - 1
	blocked   []orderKey     // keys whose remaining rows are left to the next poll; see block

	record   *recordState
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
func newBatch(rows, columns int, t valueBuffer) *batch {
	return &batch{rows: make([]row, 0, rows), columns: columns, values: make([][]byte, columns), buffer: valueBuffer{arena: t.arena[:0], ends: t.ends[:0]}}
}

// open creates the window that tracks the batch's rows in flight. Call it after the last add.
func (b *batch) open(shared *delivery.Shared) error {
	b.window = &delivery.Window{Shared: shared, Acker: b, Tracker: checkpoint.NewTracker(checkpoint.Options{Rows: len(b.rows), Settles: true})}
	b.waiter = b.window.Tracker.NewWaiter()
	return b.window.Tracker.Open(0, 0)
}

// add copies one row of the result.
func (b *batch) add(values [][]byte, large bool) {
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
func (b *batch) row(i int) [][]byte {
	from := b.rows[i].from
	for k, end := range b.buffer.ends[i*b.columns : (i+1)*b.columns] {
		if end < 0 {
			b.values[k] = nil
			continue
		}
		b.values[k] = b.buffer.arena[from:end:end]
		from = end
	}
	return b.values
}

// orderKey holds the hashes of the record key and topic within which events are ordered. A zero key
// means no key. A zero topic is unknown and matches every topic.
type orderKey struct{ key, topic uint64 }

// unknownKey is the hash of a key that could not be read. It matches every key.
const unknownKey = 1

// same reports whether events with these keys must stay in order.
func (p orderKey) same(q orderKey) bool {
	sameKey := p.key == q.key || p.key == unknownKey || q.key == unknownKey
	return p.key != 0 && q.key != 0 && sameKey && (p.topic == q.topic || p.topic == 0 || q.topic == 0)
}

func (x *session) orderKey(ev *outbox.Event) (p orderKey) {
	if ev.KeyUnread {
		p.key = unknownKey
	} else if key := x.shared.DeadLetters.Key(ev); key != nil {
		p.key = max(unknownKey+1, maphash.Bytes(x.source.seed, key))
	}
	// If the row names a topic that is invalid or not allowed, the fix decides where it goes.
	if topic := x.shared.DeadLetters.Topic(ev); topic != "" && (ev.Topic == nil || string(ev.Topic) == topic) {
		p.topic = max(1, maphash.String(x.source.seed, topic))
	}
	return p
}

// blocks reports whether an earlier row with this key was deferred, and then defers this one too. If its
// topic or key is unknown, that can block rows which the earlier one does not.
func (b *batch) blocks(p orderKey) bool {
	if !slices.ContainsFunc(b.blocked, p.same) {
		return false
	}
	if !slices.Contains(b.blocked, p) {
		b.blocked = append(b.blocked, p)
	}
	return true
}

// block leaves an unpublishable row, and later rows of its key, to the next poll if an earlier row
// of the key is in flight. It reports whether it did. If the earlier row's topic is unavailable,
// the next poll reads that row again, and a dead letter written now would wrongly block it.
func (b *batch) block(token uint64) bool {
	p := b.orderKeys[token-1]
	before := func(earlier uint64) bool { return earlier < token && b.orderKeys[earlier-1].same(p) }
	if !slices.ContainsFunc(b.window.Tracker.InFlightTokens(), before) {
		return false
	}
	b.blocked = append(b.blocked, p)
	b.window.Tracker.Withdraw(token)
	return true
}

// Acked implements delivery.Acker. It runs on the Kafka client's goroutine.
func (b *batch) Acked(token uint64, err error) { b.window.Complete(token, err) }

// Save implements delivery.Acker. It lists the published, unsettled rows in the exactly-once
// checkpoint record. Those of this batch come from its tracker until settleBatch has moved the
// remaining ones to record.rows.
func (b *batch) Save(token uint64, to *checkpoint.Saved) {
	over := b.finished.Load() // load first: once it is true, record.rows is up to date
	rows, ahead := to.Unsettled, to.Ahead
	*to = checkpoint.Saved{Ahead: ahead}
	if !over {
		b.window.Tracker.FillRecord(token, to)
	}
	published := to.Ahead[len(ahead):]
	*to = b.record.stream
	to.Unsettled, to.Ahead = append(append(rows, *b.record.rows.Load()...), published...), append(ahead, to.Ahead...)
}
