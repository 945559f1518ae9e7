package replication

import (
	"context"
	"errors"
	"hash/crc32"
	"math/big"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/engine/delivery"
	"walrelay/internal/store/state"
	"walrelay/outbox"
)

// After a return from polling, the slot replays the transactions that committed while the relay
// polled. Their rows were published from the table and must be skipped, except those that the
// application deleted before a poll saw them.

const (
	// polledLimit bounds the memory of polledRows to a few megabytes.
	polledLimit = 1 << 16

	// resentBuckets is the size of polledRows.resent. A collision only causes duplicates.
	resentBuckets = 1 << 16

	// cleanupAge is the minimum of OUTBOX_RETENTION. An older row may have been published and purged.
	cleanupAge = time.Hour
)

// polledRows holds the rows that this process has published and that the slot will replay.
type polledRows struct {
	generation atomic.Uint32                // checkpoint.Generation: identifies the last restart of the id sequence
	target     atomic.Pointer[polledTarget] // nil unless rows are also stored in walrelay_state

	mu     sync.Mutex
	rows   map[checkpoint.Row]struct{} // nil unless the slot may replay polled rows
	stored map[checkpoint.Row]bool     // rows written to walrelay_state since start; nil like rows

	// rows contains every polled row that committed at or after from, provided that this process
	// ended the polling: snapshot then equals the one in walrelay_state. from is 0 if another relay
	// may have polled, or if rows has reached polledLimit.
	from     pglogrepl.LSN
	snapshot string

	noResend bool
	resent   big.Int // bit set of hashed record keys whose rows are no longer skipped
}

// start begins or continues to record rows. from is an LSN such that no later commit has been
// published yet, or 0 if none is known.
func (p *polledRows) start(from pglogrepl.LSN) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stored, p.snapshot = make(map[checkpoint.Row]bool), ""
	p.from = earliest(p.from, from)
	if p.rows == nil {
		p.rows = make(map[checkpoint.Row]struct{})
	}
}

// earliest returns the lower of two LSNs, ignoring 0.
func earliest(a, b pglogrepl.LSN) pglogrepl.LSN {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}

func (p *polledRows) stop() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rows, p.stored, p.from, p.resent, p.noResend = nil, nil, 0, big.Int{}, false
}

// markIncomplete records that another relay may have published rows from the table.
func (p *polledRows) markIncomplete() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.from = 0
}

func (p *polledRows) handOver(snapshot string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.snapshot = snapshot
}

func (p *polledRows) active() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.rows != nil
}

func (p *polledRows) add(row checkpoint.Row) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.rows) >= polledLimit {
		p.from = 0
	} else if p.rows != nil {
		p.rows[asPolled(row)] = struct{}{}
	}
}

func (p *polledRows) find(row checkpoint.Row, commit pglogrepl.LSN, snapshot string) (found, exhaustive bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	_, found = p.rows[asPolled(row)]
	return found, p.from != 0 && commit >= p.from && snapshot == p.snapshot
}

func (p *polledRows) resend(key []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.resent.SetBit(&p.resent, resentBucket(key), 1)
}

func (p *polledRows) isResent(key []byte) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.noResend && p.resent.Bit(resentBucket(key)) == 1
}

// stopResending stops publishing polled rows a second time. It is called if such a row may have
// needed a dead letter. None can be written for a settled row, so the session ends, and resending
// the row would end every later session too.
func (p *polledRows) stopResending() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.noResend = true
}

func resentBucket(key []byte) int { return int(crc32.ChecksumIEEE(key) % resentBuckets) }

// TrackPolled wraps the Acker of an event that is published from the table, so that the stream
// skips the event once Kafka has acknowledged it. Until then the application may delete its row,
// which leaves the only copy in the slot.
func (s *Source) TrackPolled(ev *outbox.Event, to delivery.Acker) delivery.Acker {
	if !s.polled.active() {
		return to
	}
	return polledAcker{to, &s.polled, checkpoint.RowOf(ev).WithOrigin(checkpoint.Generation(s.polled.generation.Load()), 0)}
}

type polledAcker struct {
	delivery.Acker
	polled *polledRows
	row    checkpoint.Row
}

func (a polledAcker) Acked(token uint64, err error) {
	if err == nil {
		a.polled.add(a.row)
	}
	a.Acker.Acked(token, err)
}

// Listed remembers the rows of an exactly-once checkpoint record as published. A polling session
// overwrites that record, but a later stream must still skip them.
func (s *Source) Listed(record checkpoint.Saved) {
	for _, p := range slices.Concat(record.Ahead, record.Unsettled) {
		s.polled.add(p.Row)
	}
}

// wasPolled reports whether to skip a streamed row that committed before polling ended.
//
// A row that is no longer in the table may have been deleted before a poll saw it, so it is
// published even at the risk of a duplicate. In at-least-once the later rows of its key are then
// published again too, so that the key ends on its newest event.
func (x *session) wasPolled(ev *outbox.Event, row checkpoint.Row) (bool, error) {
	key := x.shared.OrderKey(ev)
	if key != nil && x.source.polled.isResent(key) {
		return false, nil
	}
	begin := x.txn.begin
	if row.Generation() == checkpoint.UnknownGeneration && begin.FinalLSN >= x.origin.delivered {
		// The ids have restarted, so a polled row with this id may have been another event.
		if key != nil {
			x.source.polled.resend(key)
		}
		return false, nil
	}
	found, exhaustive := x.source.polled.find(row, begin.FinalLSN, x.stored.Snapshot)
	if found || begin.FinalLSN < x.origin.delivered {
		return true, nil
	}
	stored, err := x.storedAsPolled(row)
	if stored || err != nil {
		return stored, err
	}
	exhaustive = exhaustive || x.lookup.polled.Covers(begin.FinalLSN)
	// retained means that the relay cannot have deleted the row, neither on publishing nor for
	// retention. If the row is absent, the application deleted it, possibly before a poll.
	retained := !x.source.action.deletes() && x.source.clock.since(begin.CommitTime) < cleanupAge
	if row.IsComplete() && (exhaustive || retained || x.source.WALOnly()) {
		present, err := x.inTable(row)
		if !present && !exhaustive && key != nil {
			x.source.polled.resend(key)
		}
		return present, err
	}
	// It is unknown whether the row was polled. Skip it, because the application is not known to
	// delete rows, and publishing all such rows would duplicate everything that was polled. Report
	// the WAL range once as a gap, merged with any gap that led to polling.
	if x.overlapReported {
		return true, nil
	}
	x.overlapReported = true
	g := state.Gap{Cause: causePolled, From: begin.FinalLSN, To: x.covered.Until}
	if x.gap.Open {
		g.From = min(g.From, x.gap.From)
	}
	return true, x.query(func(ctx context.Context, conn *pgx.Conn) error {
		if err := x.source.stateTable.WriteGap(ctx, conn, x.info, x.source.reportGap(g)); !errors.Is(err, state.ErrLocked) {
			return err
		}
		return nil
	})
}
