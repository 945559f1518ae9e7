package checkpoint

import (
	"errors"
	"testing"

	"github.com/jackc/pglogrepl"
)

// In steady state, tracking rows and transactions must not allocate.
func TestNoAllocationPerEvent(t *testing.T) {
	c := newCycle(1024)
	if n := testing.AllocsPerRun(1000, func() { c.transaction(10) }); n != 0 {
		t.Errorf("bounded memory: %v allocations per transaction of 10 rows, want 0", n)
	}
}

// Neither empty transactions after an unacknowledged row nor rows of other tables use memory.
func TestBoundedMemoryOfEmptyAndForeign(t *testing.T) {
	tracker := NewTracker(Options{Rows: 2, Settles: true, Start: 1})
	must(t, tracker.Open(1, 10))
	stuck := tracker.Add(Row{RowID: 1}, 100)
	must(t, tracker.Close(11))

	lsn := pglogrepl.LSN(20)
	for range 10_000 {
		lsn += 10
		must(t, tracker.Open(2, lsn))
		must(t, tracker.Close(lsn+5))
	}

	must(t, tracker.Open(3, lsn+10))
	for range 1_000_000 {
		tracker.Skip(1)
	}
	if rows, _ := tracker.Available(); rows != 1 {
		t.Errorf("bounded memory: room for %d rows, want 1", rows)
	}
	if n := tracker.openTransactions(); n != 2 {
		t.Errorf("bounded memory: %d transactions are queued, want 2", n)
	}

	must(t, tracker.Done(stuck))
	must(t, tracker.Close(lsn+20))
	if got := tracker.Confirmable(); got != 1 {
		t.Errorf("no early ack: %s is confirmable and a row is not settled", got)
	}

	must(t, tracker.Settled(stuck))
	if got := tracker.Confirmable(); got != lsn+20 {
		t.Errorf("confirmable %s, want %s", got, lsn+20)
	}
}

// After a cell is reused, the old token must not acknowledge the new row.
func TestStaleAckIsRejected(t *testing.T) {
	tracker := NewTracker(Options{Rows: 1})
	must(t, tracker.Open(1, 10))
	first := tracker.Add(Row{RowID: 1}, 1)
	must(t, tracker.Done(first))
	if rows, _ := tracker.Available(); rows != 1 {
		t.Fatalf("room for %d rows, want 1", rows)
	}

	second := tracker.Add(Row{RowID: 2}, 1)
	if err := tracker.Done(first); !errors.Is(err, ErrToken) {
		t.Errorf("a stale ack was accepted: %v", err)
	}
	if tracker.InFlight() != 1 {
		t.Error("the stale ack acknowledged another row")
	}
	must(t, tracker.Done(second))
}

func must(t interface {
	Helper()
	Fatal(...any)
}, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// cycle takes rows through all states, acting as source, producer callback and settler.
type cycle struct {
	tracker *Tracker
	lsn     pglogrepl.LSN
	tokens  []uint64
	pending []Pending
}

func newCycle(rows int) *cycle {
	tracker := NewTracker(Options{Rows: rows, Settles: true})
	tracker.NewWaiter()
	tracker.NewWaiter()
	return &cycle{tracker: tracker, tokens: make([]uint64, 0, rows), pending: make([]Pending, 0, rows)}
}

func (c *cycle) transaction(rows int) {
	c.lsn += 100
	c.tokens = c.tokens[:0]
	_ = c.tracker.Open(1, c.lsn)

	for i := range rows {
		_, _ = c.tracker.Available()
		c.tokens = append(c.tokens, c.tracker.Add(Row{RowID: int64(i)}, 300))
	}

	_ = c.tracker.Close(c.lsn + 50)
	for _, token := range c.tokens {
		_ = c.tracker.Done(token)
	}

	c.pending = c.tracker.Pending(c.pending[:0], rows)
	for _, p := range c.pending {
		_ = c.tracker.Settled(p.Token)
	}
	if c.tracker.Confirmable() != c.lsn+50 {
		panic("the cycle does not close")
	}
}

func BenchmarkTrackerRow(b *testing.B) {
	c := newCycle(1 << 15)
	b.ReportAllocs()
	for n := 0; n < b.N; n += 100 {
		c.transaction(100)
	}
}

func BenchmarkTrackerSingleRowTransaction(b *testing.B) {
	c := newCycle(1 << 15)
	b.ReportAllocs()
	for range b.N {
		c.transaction(1)
	}
}

// A new tracker has no progress to store, so an idle session does not write to the database.
func TestNewTrackerHasNothingToPersist(t *testing.T) {
	tracker := NewTracker(Options{Rows: 4, Settles: true})
	if n := tracker.Unpersisted(); n != 0 {
		t.Errorf("%d unpersisted rows in a new tracker, want 0", n)
	}

	must(t, tracker.Open(1, 10))
	token := tracker.Add(Row{RowID: 1}, 1)
	must(t, tracker.Done(token))
	must(t, tracker.Settled(token))
	if n := tracker.Unpersisted(); n != 1 {
		t.Errorf("%d unpersisted rows, want 1", n)
	}
}

// openTransactions counts those that are fully or partly received, and not settled. The source must not run meanwhile.
func (t *Tracker) openTransactions() int {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.advanceLocked()
	if t.source.open {
		return t.mu.txns.len() + 1
	}
	return t.mu.txns.len()
}
