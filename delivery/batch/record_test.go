package batch

import (
	"slices"
	"testing"

	"walrelay/checkpoint"
)

// published returns an open batch of three rows.
func published(t *testing.T, s *Record) *Batch {
	b := newBatch(1, valueBuffer{})
	b.record = s
	for range 3 {
		b.add([][]byte{{'x'}}, false)
	}
	if err := b.open(readerOf(new(Table))); err != nil {
		t.Fatal(err)
	}
	return b
}

// The checkpoint record of a polling relay holds the stream position and all unsettled rows.
func TestCheckpointPreservesStreamPosition(t *testing.T) {
	s := new(Record)
	stream := checkpoint.Record{Timeline: 3, Source: 7, Position: checkpoint.Point{End: 100, XID: 5}}
	from := stream
	from.Unsettled = []checkpoint.Pending{{Row: checkpoint.Row{RowID: 1}, XID: 5}}
	s.Restore(from)

	b := published(t, s)
	for i := range 3 {
		b.Window.Tracker.Add(checkpoint.Row{RowID: int64(10 + i)}, 1)
	}

	ids := func(token uint64) (ids []int64) {
		to := checkpoint.Record{Unsettled: make([]checkpoint.Pending, 0, 9)}
		b.Save(token, &to)
		for _, p := range to.Unsettled {
			ids = append(ids, p.Row.RowID)
		}
		if to.Unsettled = nil; to.Timeline != stream.Timeline || to.Source != stream.Source || to.Position != stream.Position {
			t.Errorf("stream position = %+v, want %+v", to, stream)
		}
		return ids
	}
	if got := ids(2); !slices.Equal(got, []int64{1, 10, 11}) {
		t.Errorf("before the batch is settled: rows %v", got)
	}

	left := []checkpoint.Pending{{Row: checkpoint.Row{RowID: 12}}}
	s.rows.Store(&left)
	b.finished.Store(true)
	if got := ids(3); !slices.Equal(got, []int64{12}) {
		t.Errorf("after the batch is settled: rows %v", got)
	}
}

// Rows in the checkpoint record count as published, so it must not list dead-lettered rows.
func TestCheckpointOmitsDeadLetters(t *testing.T) {
	s := new(Record)
	s.Restore(checkpoint.Record{})
	b := published(t, s)
	for i := range 3 {
		row := checkpoint.Row{RowID: int64(10 + i)}
		if i == 1 {
			b.Window.Tracker.AddDeadLetter(row)
			continue
		}
		b.Acked(b.Window.Tracker.Add(row, 1), nil)
	}

	var to checkpoint.Record
	b.Save(3, &to)
	if u := to.Unsettled; len(u) != 2 || u[0].Row.RowID != 10 || u[1].Row.RowID != 12 {
		t.Errorf("checkpoint rows = %+v", u)
	}
	if all := b.Window.Tracker.Pending(nil, 3); len(all) != 3 || all[0].DeadLettered || !all[1].DeadLettered {
		t.Errorf("pending rows = %+v", all)
	}
}
