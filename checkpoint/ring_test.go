package checkpoint

import (
	"testing"
	"unsafe"

	"github.com/jackc/pglogrepl"

	"walrelay/outbox"
)

func TestRowBytes(t *testing.T) {
	if size := unsafe.Sizeof(cell{}) + unsafe.Sizeof(transaction{}); size != RowBytes {
		t.Errorf("a row takes %d bytes, and RowBytes is %d", size, RowBytes)
	}
}

// chunks returns the number of allocated chunks.
func (t *Tracker) chunks() (n int) {
	for i := range t.ring.chunks {
		if t.ring.chunks[i].Load() != nil {
			n++
		}
	}
	return n
}

// The ring allocates memory for a backlog and releases it afterwards.
func TestBoundedMemoryOfAnIdleRing(t *testing.T) {
	const rows = 64 * chunkRows
	tracker := NewTracker(Options{Rows: rows, Settles: true})
	must(t, tracker.Open(1, 10))

	for tracker.free() > 0 {
		must(t, tracker.Done(tracker.Add(Row{RowID: 1}, 1)))
	}

	must(t, tracker.Close(20))
	if n := tracker.chunks(); n < 64 || n > 65 {
		t.Errorf("a full ring has %d chunks, want 64 or 65", n)
	}

	for _, p := range tracker.Pending(nil, rows) {
		must(t, tracker.Settled(p.Token))
	}

	_, token := tracker.SettledPosition()
	tracker.MarkProgressStored(token)
	tracker.MarkProgressReplicated()
	if n := tracker.chunks(); n > 1 {
		t.Errorf("bounded memory: an empty ring has %d chunks", n)
	}
	if err := tracker.Done(1); err == nil {
		t.Error("a token in a released chunk was acknowledged")
	}
	if got := tracker.Confirmable(); got != 20 {
		t.Errorf("confirmable %s, want 0/14", got)
	}
}

// The transaction queue keeps its order when it grows, and shrinks once it is empty.
func TestQueueGrows(t *testing.T) {
	const rows = 5 * chunkRows
	tracker := NewTracker(Options{Rows: rows, Settles: true})
	lsn := pglogrepl.LSN(0)
	for token := range uint64(2 * rows) {
		if tracker.free() == 0 { // settle the older half
			for _, p := range tracker.Pending(nil, rows/2) {
				must(t, tracker.Settled(p.Token))
			}
		}
		lsn += 10
		must(t, tracker.Open(1, lsn))
		must(t, tracker.Done(tracker.Add(Row{RowID: int64(token)}, 1)))
		must(t, tracker.Close(lsn+5))
	}

	for _, p := range tracker.Pending(nil, rows) {
		must(t, tracker.Settled(p.Token))
		if got, want := tracker.Confirmable(), pglogrepl.LSN(10*p.Row.RowID+15); got != want {
			t.Fatalf("after row %d %s is confirmable, want %s", p.Row.RowID, got, want)
		}
	}

	if n := len(tracker.mu.txns.ring); n > chunkRows+1 {
		t.Errorf("bounded memory: an empty queue has room for %d transactions", n)
	}
}

// At most Options.Window rows can be added after the last MarkPersisted, even if the ring has room.
func TestWindowLimitsSource(t *testing.T) {
	tracker := newTracker(Options{Rows: 16, Window: 4, Settles: true}, 4)
	must(t, tracker.Open(1, 10))
	var tokens []uint64
	fill := func(want int) {
		t.Helper()
		for n := range want {
			if tracker.free() == 0 {
				t.Fatalf("room for %d rows, want %d", n, want)
			}
			tokens = append(tokens, tracker.Add(Row{RowID: int64(len(tokens))}, 1))
		}

		if free := tracker.free(); free != 0 {
			t.Fatalf("room for %d rows, want 0", free)
		}
	}

	fill(4)
	for _, token := range tokens[:3] {
		must(t, tracker.Done(token))
	}
	if free := tracker.free(); free != 0 {
		t.Errorf("room for %d rows before MarkPersisted, want 0", free)
	}
	if n := tracker.Unpersisted(); n != 3 {
		t.Errorf("%d unpersisted rows, want 3", n)
	}

	at, token := tracker.PublishedPosition()
	if want := (outbox.Position{LSN: 10, Ordinal: 3}); at != want || token != tokens[3] {
		t.Errorf("published up to %v and token %d, want %v and %d", at, token, want, tokens[3])
	}

	tracker.MarkPersisted(token)
	tracker.MarkPersisted(1) // an older token is ignored
	if n := tracker.Unpersisted(); n != 0 {
		t.Errorf("%d unpersisted rows, want 0", n)
	}

	fill(3)
	for len(tokens) < 16 { // advance until the ring itself is full
		must(t, tracker.Done(tokens[len(tokens)-4]))
		_, token = tracker.PublishedPosition()
		tracker.MarkPersisted(token)
		fill(1)
	}

	for _, token := range tokens[12:] {
		must(t, tracker.Done(token))
	}

	_, token = tracker.PublishedPosition()
	tracker.MarkPersisted(token)
	if free := tracker.free(); free != 0 {
		t.Errorf("room for %d rows in a full ring", free)
	}
	if _, list := tracker.PublishedRows(outbox.Position{LSN: 10, Ordinal: 13}); len(list) != 3 || list[0].Row.RowID != 13 {
		t.Errorf("the list after the 13th row is %v, want three rows", list)
	}

	must(t, tracker.Settled(tokens[0]))
	if free := tracker.free(); free != 1 {
		t.Errorf("room for %d rows after one was settled, want 1", free)
	}
}
