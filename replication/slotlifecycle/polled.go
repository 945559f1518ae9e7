package slotlifecycle

import (
	"hash/crc32"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/jackc/pglogrepl"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/outbox"
	"walrelay/postgres/table"
)

const (
	// polledLimit bounds the memory of Polled to a few megabytes.
	polledLimit = 1 << 16

	// resentBuckets bounds the size of Polled.resent. A collision only causes duplicates.
	resentBuckets = 1 << 16
)

// Polled records the rows that were published from the table and that the slot will replay. It keeps
// those of this process in memory, and in some modes also stores them (polledstore.go).
type Polled struct {
	deps       *delivery.Deps
	leadership *delivery.Leadership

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

	// An earlier stream may have published any commit before streamed, without storing that progress.
	streamed pglogrepl.LSN

	noResend bool
	resent   map[int]outbox.Position // by hashed record key: the position from which rows are no longer skipped
}

func (p *Polled) setGeneration(info table.Info) { p.generation.Store(uint32(info.IDGeneration.Value)) }

// start begins or continues to record rows. from is an LSN such that no later commit has been
// published yet, or 0 if none is known.
func (p *Polled) start(from pglogrepl.LSN) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.stored = make(map[checkpoint.Row]bool)
	p.snapshot = ""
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

func (p *Polled) stop() {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.rows = nil
	p.stored = nil
	p.from = 0
	p.streamed = 0
	p.resent = nil
	p.noResend = false
}

func (p *Polled) handOver(snapshot string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.snapshot = snapshot
}

func (p *Polled) active() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.rows != nil
}

func (p *Polled) add(row checkpoint.Row) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if len(p.rows) >= polledLimit {
		p.from = 0
	} else if p.rows != nil {
		p.rows[AsPolled(row)] = struct{}{}
	}
}

func (p *Polled) find(row checkpoint.Row, commit pglogrepl.LSN, snapshot string) (found, complete bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	_, found = p.rows[AsPolled(row)]
	return found, p.coversLocked(commit, snapshot)
}

func (p *Polled) coversLocked(commit pglogrepl.LSN, snapshot string) bool {
	return p.from != 0 && commit >= p.from && snapshot == p.snapshot
}

// endStream records the end of the WAL when polling takes over from a stream.
func (p *Polled) endStream(at pglogrepl.LSN) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.streamed = at
}

// knowsAllCopies reports whether a row of the commit that find lacks is certain not to be on Kafka.
func (p *Polled) knowsAllCopies(commit pglogrepl.LSN, snapshot string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.coversLocked(commit, snapshot) && commit >= p.streamed
}

// resend stops skipping the rows of a key from a position on. A nil key has no order to keep.
func (p *Polled) resend(key []byte, from outbox.Position) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.resent == nil {
		p.resent = make(map[int]outbox.Position)
	}
	if key != nil {
		p.resent[resentBucket(key)] = from
	}
}

func (p *Polled) isResent(key []byte, at outbox.Position) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	from, resent := p.resent[resentBucket(key)]
	return key != nil && !p.noResend && resent && !at.Before(from)
}

func (p *Polled) stopResending() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.noResend = true
}

func resentBucket(key []byte) int { return int(crc32.ChecksumIEEE(key) % resentBuckets) }

// Track wraps the Acker of an event that is published from the table, so that the stream
// skips the event once Kafka has acknowledged it. Until then the application may delete its row,
// which leaves the only copy in the slot.
func (p *Polled) Track(ev *outbox.Event, to delivery.Acker) delivery.Acker {
	if !p.active() {
		return to
	}
	return polledAcker{to, p, checkpoint.RowOf(ev).WithOrigin(checkpoint.Generation(p.generation.Load()), 0)}
}

type polledAcker struct {
	delivery.Acker
	polled *Polled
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
func (p *Polled) Listed(record checkpoint.Record) {
	for _, r := range slices.Concat(record.Ahead, record.Unsettled) {
		p.add(r.Row)
	}
}

// AsPolled returns the identity that the row would have if it had been polled. Polling does not
// know the inserting transaction, so that part is cleared.
func AsPolled(row checkpoint.Row) checkpoint.Row { return row.WithOrigin(row.Generation(), 0) }
