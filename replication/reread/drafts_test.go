package reread

import (
	"log/slog"
	"testing"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/outbox"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

const tableOID = 7

// newDrafts returns a Drafts without a connection.
func newDrafts() *Drafts {
	log := slog.New(slog.DiscardHandler)
	t := Table{Info: &table.Info{TableOID: tableOID}, Deps: &delivery.Deps{RowLimit: 100, Log: log}, ReadsCommitted: true}
	return NewDrafts(&Lookup{Table: t}, NewMemory(log), 0)
}

func streamed(payload []byte) *Row {
	return &Row{Event: &outbox.Event{Payload: payload}, ID: checkpoint.Row{Text: "1\x001"}, Relation: tableOID}
}

// compare reports whether the row is compared, and lets the comparison find that payload in the table.
func compare(t *testing.T, d *Drafts, r *Row, stored []byte) bool {
	t.Helper()
	c, needed := d.Begin(r)
	if !needed {
		return false
	}

	c.cached = true
	c.stored = storedRow{event: &outbox.Event{Payload: stored}, pending: true, sameXID: true}
	if retryAfter, err := c.Try(r, false); retryAfter != 0 || err != nil {
		t.Fatalf("Try = %v, %v", retryAfter, err)
	}
	return true
}

func TestCompleteTypeIsComparedOnce(t *testing.T) {
	d := newDrafts()
	for i, c := range []struct {
		payload []byte
		want    bool
	}{
		{[]byte("1"), true}, {[]byte("2"), false}, {[]byte("{}"), true}, {[]byte("{}"), false}, {nil, true}, {nil, true},
	} {
		if got := compare(t, d, streamed(c.payload), c.payload); got != c.want {
			t.Errorf("event %d with the payload %q: compared = %v", i, c.payload, got)
		}
	}

	if d.memory.CaughtUp(); d.memory.habit.get() != state.InsertsComplete {
		t.Errorf("the habit is %v", d.memory.habit.get())
	}
}

// If only edited tombstones were left for the sample, it would find every job, and take it for a savepoint.
func TestTombstonesOfACompleteTypeAreSampledAlike(t *testing.T) {
	d := newDrafts()
	compare(t, d, streamed(nil), nil)

	sampler, check := NewSampler(d.Table, d.memory)
	r := streamed(nil)
	compare(t, d, r, nil)
	if sampler.Offer(r); check.samples.sampled.Load() == nil {
		t.Error("a tombstone that matches its row is not sampled")
	}
}

func TestJobDoesNotChangeTheBacklogOfACompleteTableWithTextIDs(t *testing.T) {
	d := newDrafts()
	d.memory.habit.set(state.InsertsComplete)
	r := streamed(nil)
	c, _ := d.Begin(r)
	c.cached = true
	c.stored = storedRow{event: &outbox.Event{Payload: []byte("redacted")}, pending: true, laterCommand: true}
	if _, err := c.Try(r, true); err != nil || r.Event.Payload != nil {
		t.Errorf("the tombstone is published as %q (%v)", r.Event.Payload, err)
	}
}

func TestFilledInTypeIsAlwaysRead(t *testing.T) {
	d := newDrafts()
	for _, inserted := range []string{"{}", "placeholder"} {
		r := streamed([]byte(inserted))
		if compare(t, d, r, []byte("final")); string(r.Event.Payload) != "final" {
			t.Errorf("the draft %s is published as %s", inserted, r.Event.Payload)
		}
	}
}

func TestCompleteEventAllocatesNothing(t *testing.T) {
	d := newDrafts()
	r := streamed([]byte("1"))
	compare(t, d, r, r.Event.Payload)
	if n := testing.AllocsPerRun(100, func() { d.Begin(r) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}
