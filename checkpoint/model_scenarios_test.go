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

func (s *scenario) advance(t *rapid.T) pglogrepl.LSN {
	s.lsn += pglogrepl.LSN(rapid.IntRange(1, 40).Draw(t, "wal"))
	return s.lsn
}

func (s *scenario) open(t *rapid.T) {
	s.xid++
	final := s.advance(t)
	err := s.tracker.Open(s.xid, final)
	if s.m.open() != nil {
		if err == nil {
			t.Fatal("Open succeeded inside a transaction")
		}
		return
	}
	if err != nil {
		t.Fatal(err)
	}
	s.m.events = append(s.m.events, modelEvent{xid: s.xid, final: final})
}

func (s *scenario) add(t *rapid.T) {
	e := s.m.open()
	free, _ := s.tracker.Available()
	want := s.tracker.Capacity() - s.m.unsettled()
	if s.tracker.window > 0 {
		want = min(want, s.tracker.window-(len(s.m.rows)-s.persisted))
	}
	if free > want || (free == 0) != (want <= 0) {
		t.Fatalf("room for %d rows, want %d", free, want)
	}
	if e == nil || free == 0 {
		t.Skip("nothing open or no room")
	}

	r := &modelRow{token: uint64(len(s.m.rows) + 1), row: Row{RowID: int64(len(s.m.rows))}}
	r.row.EventID[0] = byte(r.token)
	var token uint64
	if rapid.IntRange(0, 2).Draw(t, "resolved") == 0 {
		r.resolved = true
		r.recovered = true
		token = s.tracker.AddResolved(r.row)
	} else {
		r.size = rapid.IntRange(0, 1000).Draw(t, "size")
		token = s.tracker.Add(r.row, r.size)
	}
	if token != r.token {
		t.Fatalf("token %d, want %d", token, r.token)
	}
	s.m.rows = append(s.m.rows, r)
	e.insert = append(e.insert, r)
}

func (s *scenario) skip(t *rapid.T) {
	e := s.m.open()
	if e == nil {
		t.Skip("nothing open")
	}
	n := rapid.IntRange(1, 3).Draw(t, "skipped")
	e.insert = append(e.insert, make([]*modelRow, n)...)
	s.tracker.Skip(n)
}

func (s *scenario) close(t *rapid.T) {
	e := s.m.open()
	if last := s.m.lastEnd(); e != nil && last > 0 && rapid.IntRange(0, 9).Draw(t, "wrong end") == 0 {
		if s.tracker.Close(last-1) == nil {
			t.Fatalf("commit at %s after %s was accepted", last-1, last)
		}
		return
	}

	end := s.advance(t)
	err := s.tracker.Close(end)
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

func (s *scenario) idle(t *rapid.T) {
	end := s.lsn + pglogrepl.LSN(rapid.IntRange(-30, 30).Draw(t, "keepalive"))
	s.tracker.Idle(end)
	for i := range s.m.events {
		if !s.m.txnSettled(&s.m.events[i]) {
			return
		}
	}

	if end > s.m.watermark() {
		s.m.events = append(s.m.events, modelEvent{end: end, idle: true})
		s.lsn = max(s.lsn, end)
	}
}

// storeProgress simulates a write of the position to walrelay_state. The tracker must then forget
// the published rows before the position of the previous write.
func (s *scenario) storeProgress(t *rapid.T) {
	before := s.stored
	at, token := s.tracker.SettledPosition()
	s.stored = at
	s.tracker.MarkProgressStored(token)
	known, persisted := s.tracker.PublishedPosition()
	s.persisted = slices.IndexFunc(append(slices.Clone(s.m.rows), new(modelRow)), func(r *modelRow) bool { return !r.resolved })
	if s.tracker.MarkPersisted(persisted); persisted != uint64(s.persisted+1) || known.Before(at) {
		t.Fatalf("first unpublished token is %d at %v, want %d and at least %v", persisted, known, s.persisted+1, at)
	}
	if from, _ := s.tracker.PublishedRows(outbox.Position{}); from.Before(before) && len(s.m.publishedFrom(from)) != len(s.m.publishedFrom(before)) {
		t.Fatalf("the list starts at %v, before the previously stored position %v", from, before)
	}
}

// pick draws a row for which f holds.
func (s *scenario) pick(t *rapid.T, f func(*modelRow) bool) *modelRow {
	rows := slices.DeleteFunc(slices.Clone(s.m.rows), func(r *modelRow) bool { return !f(r) })
	if len(rows) == 0 {
		t.Skip("no such row")
	}
	return rows[rapid.IntRange(0, len(rows)-1).Draw(t, "row")]
}

func (s *scenario) done(t *rapid.T) {
	r := s.pick(t, func(r *modelRow) bool { return !r.resolved })
	if err := s.tracker.Done(r.token); err != nil {
		t.Fatal(err)
	}
	r.resolved = true
}

func (s *scenario) doneTwice(t *rapid.T) {
	token := uint64(len(s.m.rows)) + rapid.Uint64Range(1, 20).Draw(t, "unknown")
	if rapid.Bool().Draw(t, "known") {
		token = s.pick(t, func(r *modelRow) bool { return r.resolved }).token
	}
	if err := s.tracker.Done(token); !errors.Is(err, ErrToken) {
		t.Fatalf("second or unknown ack of %d: %v", token, err)
	}
}

func (s *scenario) settle(t *rapid.T) {
	if !s.m.settles {
		t.Skip("keep")
	}

	pending := s.m.pending()
	if len(pending) == 0 {
		t.Skip("nothing to settle")
	}

	p := pending[rapid.IntRange(0, len(pending)-1).Draw(t, "pending")]
	if err := s.tracker.Settled(p.Token); err != nil {
		t.Fatal(err)
	}
	s.m.rows[p.Token-1].settled = true
}

func (s *scenario) settleWrongly(t *rapid.T) {
	r := s.pick(t, func(r *modelRow) bool { return !s.m.settles || r.settled || !r.resolved })
	if err := s.tracker.Settled(r.token); !errors.Is(err, ErrToken) {
		t.Fatalf("row %d was settled: %v", r.token, err)
	}
}

func (s *scenario) check(t *rapid.T) {
	lsn := s.tracker.Confirmable()
	if want := s.m.watermark(); lsn != want {
		t.Fatalf("no early ack: confirmable %s, want %s", lsn, want)
	}
	if lsn < s.confirmed {
		t.Fatalf("confirmable went back from %s to %s", s.confirmed, lsn)
	}

	s.confirmed = lsn
	position, _ := s.tracker.SettledPosition()
	if want := s.m.position(); want.Before(position) && len(s.m.publishedFrom(want)) != len(s.m.publishedFrom(position)) {
		t.Fatalf("position %v passes unsettled rows, want %v", position, want)
	}

	from, list := s.tracker.PublishedRows(outbox.Position{})
	if position.Before(from) {
		t.Fatalf("the list starts at %v, after %v", from, position)
	}

	rows := make([]Row, 0, len(list))
	for _, p := range list {
		rows = append(rows, p.Row)
	}
	if want := s.m.publishedFrom(from); !slices.Equal(rows, want) {
		t.Fatalf("the list from %v is %v, want %v", from, rows, want)
	}

	after := rapid.Uint64Range(0, uint64(len(s.m.rows))).Draw(t, "after")
	limit := rapid.IntRange(0, 20).Draw(t, "limit")
	pending := slices.DeleteFunc(s.m.pending(), func(p Pending) bool { return p.Token <= after })
	pending = pending[:min(limit, len(pending))]
	if got := s.tracker.PendingAfter(nil, after, limit); !slices.Equal(got, pending) {
		t.Fatalf("pending after %d: %v, want %v", after, got, pending)
	}
	s.checkCounts(t)
}

func (s *scenario) checkCounts(t *rapid.T) {
	m := s.m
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

	got := s.tracker.Stats()
	if got != want {
		t.Fatalf("stats %+v, want %+v", got, want)
	}
	if err := s.checkTransactions(s.tracker.openTransactions()); err != nil {
		t.Fatal(err)
	}
}

// checkTransactions verifies that unsettled transactions are counted and empty ones are merged.
func (s *scenario) checkTransactions(got int) error {
	want := 0
	empties := 0
	for i := range s.m.events {
		e := &s.m.events[i]
		switch {
		case e.idle:
		case e.end == 0:
			want++
		case len(e.rows()) == 0:
			empties = 1
		case !s.m.txnSettled(e) || want > 0:
			want++
		}
	}
	if got < want || got > want+empties {
		return fmt.Errorf("bounded memory: %d transactions are queued, want %d", got, want)
	}
	return nil
}
