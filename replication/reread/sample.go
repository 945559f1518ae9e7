package reread

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/outbox"
	"walrelay/postgres"
)

// The sample shows whether the application updates rows after inserting them. It finds the types of which only some events
// are filled in. Nothing else in this package depends on it.

// sampledSize is the size from which an event is not sampled.
const sampledSize = 1 << 16

// sample is a copy of a published event.
type sample struct {
	event outbox.Event
	row   checkpoint.Row
	xid   uint32 // of the inserting transaction

	filledIn bool // for certain, because that transaction has written the differing version
}

// Sampler is the stream goroutine's side of the sample.
type Sampler struct {
	samples *samples
	memory  *Memory
}

// SampleCheck is the settle goroutine's side.
type SampleCheck struct {
	samples *samples
	memory  *Memory // only for its warning
	table   Table
}

// samples is what the two sides pass to each other.
type samples struct {
	wanted    atomic.Bool            // the settle goroutine requests the next sample
	sampled   atomic.Pointer[sample] // nil once it is compared
	differing atomic.Pointer[sample] // one whose row may have been filled in, until the stream has taken it
}

// NewSampler returns both sides. The first event is sampled.
func NewSampler(t Table, m *Memory) (Sampler, SampleCheck) {
	shared := new(samples)
	shared.wanted.Store(true)
	return Sampler{samples: shared, memory: m}, SampleCheck{samples: shared, memory: m, table: t}
}

// Offer copies an event that is being published, if one is wanted.
func (s Sampler) Offer(r *Row) {
	if !s.samples.wanted.Load() || r.Outdated || r.compared || r.Event.Size >= sampledSize || !r.ID.IsComplete() {
		return
	}

	s.samples.wanted.Store(false)
	copied := &sample{event: *r.Event, row: r.ID, xid: r.XID}
	delivery.Detach(&copied.event)
	s.samples.sampled.Store(copied)
}

// Learn acts on a sample that differs from its row. A version with another transaction id may be a correction, and
// must not change the table's habit.
func (s Sampler) Learn() {
	if s.samples.differing.Load() == nil {
		return
	}

	sampled := s.samples.differing.Swap(nil)
	kind := s.memory.types.stateOf(typeOf(&sampled.event))
	if !sampled.filledIn {
		kind.doubted = true
		return
	}
	s.memory.rereadType(kind, sampled.row)
}

// Request asks for the next sample.
func (c *SampleCheck) Request() { c.samples.wanted.Store(true) }

// Compare reports a sampled event that differs from its row: to the stream if that can read the committed rows, or else
// to the log. It must run before the row is settled, which may delete it.
func (c *SampleCheck) Compare(ctx context.Context, conn *pgx.Conn) error {
	sampled := c.samples.sampled.Swap(nil)
	if sampled == nil || !c.table.settles() {
		return nil
	}

	rows := reader{Table: c.table, lookup: &Lookup{ctx: ctx, conn: conn, resume: func() error { return nil }}}
	stored, err := rows.readCommitted(sampled.row, sampled.event.CreatedAt, sampled.xid)
	if postgres.IsAnswer(err) { // for example because of a lock or invalid UTF-8
		return nil
	}
	if err != nil {
		return fmt.Errorf("compare an event with its row: %w", err)
	}

	result := stored.classify(&sampled.event, nil, circumstances{rowLimit: c.table.Deps.RowLimit})
	// Another transaction id may be a job's, which must not cause its edits of keys or headers to be published.
	payloadFilledIn := result == rowFilledIn && !sameValue(stored.event.Payload, sampled.event.Payload)
	switch {
	case result == rowMatches, result == rowRemoved:
	case c.table.ReadsCommitted && (stored.sameXID || payloadFilledIn):
		sampled.filledIn = result == rowFilledIn && stored.sameXID
		c.samples.differing.Store(sampled)
	case result == rowCleared:
	default:
		c.memory.warnOfEdit(sampled.row)
	}
	return nil
}
