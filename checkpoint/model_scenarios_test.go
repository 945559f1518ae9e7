package checkpoint

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/jackc/pglogrepl"
	"pgregory.net/rapid"

	"walrelay/outbox"
)

// Random operation sequences must give the same confirmable LSN, published rows and unsettled rows
// in the tracker and in the model.
func TestTrackerAgreesWithModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h := newScenario(t)
		t.Repeat(map[string]func(*rapid.T){
			"open": h.open, "add": h.add, "add more": h.add, "skip": h.skip, "close": h.close, "idle": h.idle,
			"keep": h.storeProgress, "done": h.done, "done more": h.done, "done twice": h.doneTwice,
			"settle": h.settle, "settle more": h.settle, "settle wrongly": h.settleWrongly, "": h.check,
		})
	})
}

type scenario struct {
	m         *model
	tracker   *Tracker
	confirmed pglogrepl.LSN
	lsn       pglogrepl.LSN // the server's current WAL position
	xid       uint32
	stored    outbox.Position
	persisted int // number of rows covered by MarkPersisted
}

func newScenario(t *rapid.T) *scenario {
	m := &model{settles: rapid.Bool().Draw(t, "settles"), start: 1000}
	capacity := rapid.SampledFrom([]int{1, 2, 4, 8, 16}).Draw(t, "capacity")
	window := rapid.SampledFrom([]int{0, 0, 1, 3}).Draw(t, "window")
	tracker := newTracker(Options{Rows: capacity, Window: window, Start: m.start, Settles: m.settles, StartPosition: outbox.Position{LSN: m.start}},
		rapid.SampledFrom([]int{1, 2, chunkRows}).Draw(t, "rows per chunk"))
	return &scenario{m: m, tracker: tracker, confirmed: m.start, lsn: m.start, xid: 100}
}

func (h *scenario) advance(t *rapid.T) pglogrepl.LSN {
	h.lsn += pglogrepl.LSN(rapid.IntRange(1, 40).Draw(t, "wal"))
	return h.lsn
}

func (h *scenario) open(t *rapid.T) {
	h.xid++
	final := h.advance(t)
	err := h.tracker.Open(h.xid, final)
	if h.m.open() != nil {
		if err == nil {
			t.Fatal("Open succeeded inside a transaction")
		}
		return
	}
	if err != nil {
		t.Fatal(err)
	}
	h.m.events = append(h.m.events, modelEvent{xid: h.xid, final: final})
}

func (h *scenario) add(t *rapid.T) {
	e := h.m.open()
	free, _ := h.tracker.Available()
	want := h.tracker.Capacity() - h.m.unsettled()
	if h.tracker.window > 0 {
		want = min(want, h.tracker.window-(len(h.m.rows)-h.persisted))
	}
	if free > want || (free == 0) != (want <= 0) {
		t.Fatalf("room for %d rows, want %d", free, want)
	}
	if e == nil || free == 0 {
		t.Skip("nothing open or no room")
	}

	r := &modelRow{token: uint64(len(h.m.rows) + 1), row: Row{RowID: int64(len(h.m.rows))}}
	r.row.EventID[0] = byte(r.token)
	var token uint64
	if rapid.IntRange(0, 2).Draw(t, "resolved") == 0 {
		r.resolved = true
		r.recovered = true
		token = h.tracker.AddResolved(r.row)
	} else {
		r.size = rapid.IntRange(0, 1000).Draw(t, "size")
		token = h.tracker.Add(r.row, r.size)
	}
	if token != r.token {
		t.Fatalf("token %d, want %d", token, r.token)
	}
	h.m.rows = append(h.m.rows, r)
	e.insert = append(e.insert, r)
}

func (h *scenario) skip(t *rapid.T) {
	e := h.m.open()
	if e == nil {
		t.Skip("nothing open")
	}
	n := rapid.IntRange(1, 3).Draw(t, "skipped")
	e.insert = append(e.insert, make([]*modelRow, n)...)
	h.tracker.Skip(n)
}

func (h *scenario) close(t *rapid.T) {
	e := h.m.open()
	if last := h.m.lastEnd(); e != nil && last > 0 && rapid.IntRange(0, 9).Draw(t, "wrong end") == 0 {
		if h.tracker.Close(last-1) == nil {
			t.Fatalf("commit at %s after %s was accepted", last-1, last)
		}
		return
	}

	end := h.advance(t)
	err := h.tracker.Close(end)
	if e == nil {
		if err == nil {
			t.Fatal("Close succeeded outside a transaction")
		}
		return
	}
	if err != nil {
		t.Fatal(err)
	}
	e.end = end
}

func (h *scenario) idle(t *rapid.T) {
	end := h.lsn + pglogrepl.LSN(rapid.IntRange(-30, 30).Draw(t, "keepalive"))
	h.tracker.Idle(end)
	for i := range h.m.events {
		if !h.m.txnSettled(&h.m.events[i]) {
			return
		}
	}

	if end > h.m.watermark() {
		h.m.events = append(h.m.events, modelEvent{end: end, idle: true})
		h.lsn = max(h.lsn, end)
	}
}

// storeProgress simulates a write of the position to walrelay_state. The tracker must then forget
// the published rows before the position of the previous write.
func (h *scenario) storeProgress(t *rapid.T) {
	before := h.stored
	at, token := h.tracker.SettledPosition()
	h.stored = at
	h.tracker.MarkProgressStored(token)
	known, persisted := h.tracker.PublishedPosition()
	h.persisted = slices.IndexFunc(append(slices.Clone(h.m.rows), new(modelRow)), func(r *modelRow) bool { return !r.resolved })
	if h.tracker.MarkPersisted(persisted); persisted != uint64(h.persisted+1) || known.Before(at) {
		t.Fatalf("first unpublished token is %d at %v, want %d and at least %v", persisted, known, h.persisted+1, at)
	}
	if from, _ := h.tracker.PublishedRows(outbox.Position{}); from.Before(before) && len(h.m.publishedFrom(from)) != len(h.m.publishedFrom(before)) {
		t.Fatalf("the list starts at %v, before the previously stored position %v", from, before)
	}
}

// pick draws a row for which f holds.
func (h *scenario) pick(t *rapid.T, f func(*modelRow) bool) *modelRow {
	rows := slices.DeleteFunc(slices.Clone(h.m.rows), func(r *modelRow) bool { return !f(r) })
	if len(rows) == 0 {
		t.Skip("no such row")
	}
	return rows[rapid.IntRange(0, len(rows)-1).Draw(t, "row")]
}

func (h *scenario) done(t *rapid.T) {
	r := h.pick(t, func(r *modelRow) bool { return !r.resolved })
	if err := h.tracker.Done(r.token); err != nil {
		t.Fatal(err)
	}
	r.resolved = true
}

func (h *scenario) doneTwice(t *rapid.T) {
	token := uint64(len(h.m.rows)) + rapid.Uint64Range(1, 20).Draw(t, "unknown")
	if rapid.Bool().Draw(t, "known") {
		token = h.pick(t, func(r *modelRow) bool { return r.resolved }).token
	}
	if err := h.tracker.Done(token); !errors.Is(err, ErrToken) {
		t.Fatalf("second or unknown ack of %d: %v", token, err)
	}
}

func (h *scenario) settle(t *rapid.T) {
	if !h.m.settles {
		t.Skip("keep")
	}

	pending := h.m.pending()
	if len(pending) == 0 {
		t.Skip("nothing to settle")
	}

	p := pending[rapid.IntRange(0, len(pending)-1).Draw(t, "pending")]
	if err := h.tracker.Settled(p.Token); err != nil {
		t.Fatal(err)
	}
	h.m.rows[p.Token-1].settled = true
}

func (h *scenario) settleWrongly(t *rapid.T) {
	r := h.pick(t, func(r *modelRow) bool { return !h.m.settles || r.settled || !r.resolved })
	if err := h.tracker.Settled(r.token); !errors.Is(err, ErrToken) {
		t.Fatalf("row %d was settled: %v", r.token, err)
	}
}

func (h *scenario) check(t *rapid.T) {
	lsn := h.tracker.Confirmable()
	if want := h.m.watermark(); lsn != want {
		t.Fatalf("no early ack: confirmable %s, want %s", lsn, want)
	}
	if lsn < h.confirmed {
		t.Fatalf("confirmable went back from %s to %s", h.confirmed, lsn)
	}

	h.confirmed = lsn
	position, _ := h.tracker.SettledPosition()
	if want := h.m.position(); want.Before(position) && len(h.m.publishedFrom(want)) != len(h.m.publishedFrom(position)) {
		t.Fatalf("position %v passes unsettled rows, want %v", position, want)
	}

	from, list := h.tracker.PublishedRows(outbox.Position{})
	if position.Before(from) {
		t.Fatalf("the list starts at %v, after %v", from, position)
	}

	rows := make([]Row, 0, len(list))
	for _, p := range list {
		rows = append(rows, p.Row)
	}
	if want := h.m.publishedFrom(from); !slices.Equal(rows, want) {
		t.Fatalf("the list from %v is %v, want %v", from, rows, want)
	}

	after := rapid.Uint64Range(0, uint64(len(h.m.rows))).Draw(t, "after")
	limit := rapid.IntRange(0, 20).Draw(t, "limit")
	pending := slices.DeleteFunc(h.m.pending(), func(p Pending) bool { return p.Token <= after })
	pending = pending[:min(limit, len(pending))]
	if got := h.tracker.PendingAfter(nil, after, limit); !slices.Equal(got, pending) {
		t.Fatalf("pending after %d: %v, want %v", after, got, pending)
	}
	h.checkCounts(t)
}

func (h *scenario) checkCounts(t *rapid.T) {
	m := h.m
	want := Stats{
		SettledLSN:   m.watermark(),
		InFlightRows: m.count(func(r *modelRow) bool { return !r.resolved }),
	}

	for _, r := range m.rows {
		if !r.resolved {
			want.InFlightBytes += int64(r.size)
		}
	}

	if m.settles {
		want.Unsettled = m.count(func(r *modelRow) bool { return r.resolved && !r.settled })
	}

	got := h.tracker.Stats()
	if got != want {
		t.Fatalf("stats %+v, want %+v", got, want)
	}
	if err := h.checkTransactions(h.tracker.openTransactions()); err != nil {
		t.Fatal(err)
	}
}

// checkTransactions verifies that unsettled transactions are counted and empty ones are merged.
func (h *scenario) checkTransactions(got int) error {
	want := 0
	empties := 0
	for i := range h.m.events {
		e := &h.m.events[i]
		switch {
		case e.idle:
		case e.end == 0:
			want++
		case len(e.rows()) == 0:
			empties = 1
		case !h.m.txnSettled(e) || want > 0:
			want++
		}
	}
	if got < want || got > want+empties {
		return fmt.Errorf("bounded memory: %d transactions are queued, want %d", got, want)
	}
	return nil
}
