package checkpoint

import (
	"crypto/md5"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"testing"

	"github.com/jackc/pglogrepl"
	"pgregory.net/rapid"

	"walrelay/outbox"
)

func anyRecord(t *rapid.T) Record {
	lsn := rapid.Map(rapid.Uint64(), func(n uint64) pglogrepl.LSN { return pglogrepl.LSN(n) })
	s := Record{
		Timeline: rapid.Int32().Draw(t, "timeline"), Source: rapid.Uint32().Draw(t, "source"),
		Position: Point{End: lsn.Draw(t, "end"), XID: rapid.Uint32().Draw(t, "xid"),
			Part: Part{XID: rapid.Uint32().Draw(t, "part xid"), Final: lsn.Draw(t, "final"), Rows: rapid.Uint32().Draw(t, "rows")}},
	}

	s.Server = Row{RowID: rapid.Int64().Draw(t, "last row"), EventID: outbox.EventID{rapid.Byte().Draw(t, "its event")}}

	for _, rows := range []*[]Pending{&s.Unsettled, &s.Ahead} {
		for range rapid.IntRange(0, 20).Draw(t, "rows") {
			r := Pending{XID: rapid.Uint32().Draw(t, "xid of a row"), Row: Row{RowID: rapid.Int64().Draw(t, "row")}}
			copy(r.Row.EventID[:], rapid.SliceOfN(rapid.Byte(), 16, 16).Draw(t, "event"))
			*rows = append(*rows, r)
		}
	}

	if rapid.Bool().Draw(t, "texts") { // format version 2
		for _, rows := range [][]Pending{s.Unsettled, s.Ahead} {
			for i := range rows {
				rows[i].Row = Row{Text: rapid.String().Draw(t, "id") + "\x00" + rapid.String().Draw(t, "event id")}
			}
		}
	}
	return s
}

func TestRecordRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := anyRecord(t)
		b := s.Append(nil)
		got, err := ParseRecord(b)
		if err != nil || !reflect.DeepEqual(got, s) {
			t.Fatalf("%+v was decoded as %+v: %v", s, got, err)
		}

		for n := range b {
			if _, err := ParseRecord(b[:n]); err == nil {
				t.Fatalf("a record truncated to %d of %d bytes was accepted", n, len(b))
			}
		}
		if _, err := ParseRecord(append(b, 0)); err == nil {
			t.Fatal("a trailing byte was accepted")
		}
	})
}

// The checkpoint for 16,384 rows, the most that can be in flight, must fit into one Kafka record,
// and consecutive ids must encode compactly.
func TestRecordSize(t *testing.T) {
	var s Record
	for i := range 16384 {
		s.Unsettled = append(s.Unsettled, Pending{XID: uint32(i / 10), Row: Row{RowID: int64(1<<40 + i)}})
	}
	if n := len(s.Append(nil)); n > 16384*18+100 {
		t.Errorf("a window of rows takes %d bytes", n)
	}

	for i := range s.Unsettled {
		s.Unsettled[i] = Pending{XID: uint32(i%2) << 31, Row: Row{RowID: int64(i%2) * math.MaxInt64}}
	}
	if n := len(s.Append(nil)); n > 600_000 {
		t.Errorf("a window of rows that have nothing in common takes %d bytes", n)
	}

	for i := range s.Unsettled {
		id := outbox.EventID(md5.Sum([]byte{byte(i), byte(i >> 8)})).String()
		s.Unsettled[i] = Pending{XID: uint32(i / 10), Row: Row{Text: id + "\x00" + id}}
	}
	if n := len(s.Append(nil)); n > 16384*20+100 {
		t.Errorf("a window of rows with a uuid alone takes %d bytes", n)
	}

	for i := range s.Unsettled {
		s.Unsettled[i].Row.Text = fmt.Sprintf("order-%08d\x002026-12-21 10:%02d:%02d.%06d+00", i, i/300, i/5%60, i*7919%1000000)
	}
	if n := len(s.Append(nil)); n > 16384*25 {
		t.Errorf("a window of rows with a text and a time takes %d bytes", n)
	}
}

func FuzzParseRecord(f *testing.F) {
	f.Add([]byte{})
	f.Add(Record{}.Append(nil))
	f.Add(Record{Timeline: 3, Source: 7, Position: Point{End: 100, XID: 5, Part: Part{XID: 6, Final: 120, Rows: 2}},
		Unsettled: []Pending{{Row: Row{RowID: 1, EventID: outbox.EventID{1}}, XID: 5}, {Row: Row{RowID: 2, EventID: outbox.EventID{2}}, XID: 6}}}.Append(nil))

	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := ParseRecord(b)
		if err != nil {
			return
		}
		again, err := ParseRecord(s.Append(nil))
		if err != nil || !reflect.DeepEqual(s, again) {
			t.Errorf("%+v was decoded as %+v: %v", s, again, err)
		}
	})
}

// The checkpoint record of a Kafka transaction is built while its rows are in flight. It must list
// the rows that PublishedRows returns once they are acknowledged.
func TestFillRecordIncludesInFlightRows(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		o := Options{Rows: 64, Settles: true, StartPosition: outbox.Position{LSN: 50}}
		inFlight := NewTracker(o)
		acked := NewTracker(o)
		lsn := pglogrepl.LSN(100)
		row := int64(0)
		for xid := uint32(2); xid < 8; xid++ {
			lsn += 10
			must(t, errors.Join(inFlight.Open(xid, lsn), acked.Open(xid, lsn)))
			for range rapid.IntRange(0, 5).Draw(t, "inserts") {
				if rapid.Bool().Draw(t, "of another table") {
					inFlight.Skip(1)
					acked.Skip(1)
					continue
				}

				row++
				token := inFlight.Add(Row{RowID: row}, 1)
				must(t, acked.Done(acked.Add(Row{RowID: row}, 1)))
				var to Record
				inFlight.FillRecord(token, &to)
				if from, rows := acked.PublishedRows(outbox.Position{}); to.StreamPosition() != from || !slices.Equal(to.Ahead, rows) {
					t.Fatalf("through %d: %v from %v on, want %v from %v on", token, to.Ahead, to.StreamPosition(), rows, from)
				}
			}
			lsn += 5
			must(t, errors.Join(inFlight.Close(lsn), acked.Close(lsn)))
		}
	})
}

// Unsettled rows inherited from an earlier session hold back the confirmable LSN and the settled
// position until they are settled.
func TestRecoveredRowsBlockWatermark(t *testing.T) {
	tr := NewTracker(Options{Rows: 8, Start: 100, Settles: true, StartPosition: outbox.Position{LSN: 105}})
	must(t, tr.AddRecovered([]Pending{{Row: Row{RowID: 1}, XID: 2}, {Row: Row{RowID: 2}, XID: 3}, {Row: Row{RowID: 3}, XID: 3}}))
	must(t, tr.Open(4, 110))
	token := tr.Add(Row{RowID: 4}, 1)
	must(t, tr.Close(120))
	must(t, tr.Done(token))
	pending := tr.Pending(nil, 10)
	if len(pending) != 4 || pending[0].XID != 2 || pending[2].XID != 3 {
		t.Errorf("unsettled rows: %+v", pending)
	}

	for _, p := range pending[1:] {
		must(t, tr.Settled(p.Token))
	}
	if at, _ := tr.SettledPosition(); tr.Confirmable() != 100 || at.LSN != 105 {
		t.Errorf("no early ack: confirmable %s, position %v, but row 1 is not settled", tr.Confirmable(), at)
	}

	must(t, tr.Settled(pending[0].Token))
	if at, _ := tr.SettledPosition(); tr.Confirmable() != 120 || at.LSN != 110 {
		t.Errorf("confirmable %s, position %v, want 0/78", tr.Confirmable(), at)
	}
}

// The settled position passes a dead-lettered row once its dead letter is written. The checkpoint
// record never lists that row as published.
func TestRecordOmitsDeadLetters(t *testing.T) {
	tr := NewTracker(Options{Rows: 16, Settles: true})
	must(t, tr.Open(7, 100))
	tr.Skip(2)
	first := tr.Add(Row{RowID: 1}, 1)
	poison := tr.AddDeadLetter(Row{RowID: 2})
	second := tr.Add(Row{RowID: 3}, 1)
	must(t, tr.Close(110))

	expect := func(what string, token uint64, at outbox.Position, rows ...int64) {
		t.Helper()
		var s Record
		tr.FillRecord(token, &s)

		var got []int64
		for _, p := range s.Ahead {
			got = append(got, p.Row.RowID)
		}
		if position, _ := tr.SettledPosition(); position != at || !slices.Equal(got, rows) {
			t.Errorf("%s: rows %v, settled up to %v; want %v, %v", what, got, position, rows, at)
		}
	}
	expect("nothing is acknowledged", second, outbox.Position{}, 1, 3)
	expect("an earlier Kafka transaction", first, outbox.Position{}, 1)

	must(t, errors.Join(tr.Done(first), tr.Done(second), tr.Settled(first), tr.Settled(second)))
	expect("all but the dead letter are settled", second, outbox.Position{LSN: 100, Ordinal: 3}, 1, 3)
	must(t, tr.Settled(poison))
	expect("the dead letter is written", second, outbox.Position{LSN: 100, Ordinal: 5}, 1, 3)
}
