package pgfake

import (
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pglogrepl"

	"walrelay/outbox"
	"walrelay/postgres/shard"
)

// The guarantees of docs/concepts/guarantees.md that can be checked on the server side.
const (
	Delivered  = "delivered"
	NoEarlyAck = "no early ack"
	Harmless   = "harmless"
)

// CheckerConfig configures the invariant checker.
type CheckerConfig struct {
	// Resolved reports whether an event is acknowledged by Kafka or dead-lettered. It runs with the
	// server locked and must not call it. If nil, all events count as resolved.
	Resolved func(outbox.EventID) bool
	// After is what the relay does to a row that is published.
	After After
	// NeedLock demands that a stream begins on a connection that holds an advisory lock.
	NeedLock bool
	// Slack is how much longer than half of wal_sender_timeout a client may be silent.
	Slack time.Duration
}

// Violation is an observed breach of a guarantee.
type Violation struct {
	Guarantee string
	Process   string // host of the client
	At        time.Time
	Detail    string
	Settled   outbox.EventID // set if the violation is that the row of this event was settled early
}

func (v Violation) String() string {
	return fmt.Sprintf("guarantee %q is violated by %s at %s: %s", v.Guarantee, v.Process, v.At.UTC().Format("15:04:05.000000"), v.Detail)
}

// Checker checks standby status updates and table writes. An event is resolved once Kafka has
// acknowledged it or it is dead-lettered. Its row is settled once it is marked as published or
// deleted. The invariants are:
//   - The flush LSN does not pass an event that is unresolved or not durably settled.
//   - The flush LSN is a commit end or keepalive position that the server has sent.
//   - The flush LSN never decreases within a stream, nor for a process unless the slot was rewound.
//   - The write LSN is at least the flush LSN.
//   - Status updates are at most half of wal_sender_timeout apart.
//   - A row is settled only after its event is resolved.
//   - The position stored in walrelay_state does not pass an unresolved or unsettled row.
//
// Allowances lists the cases in which they do not apply.
type Checker struct {
	s   *Server
	cfg CheckerConfig

	// Guarded by s.mu.
	violations []Violation
	statuses   int
	allowed    map[Allowance]int
	prefixes   map[prefixKey]*prefix
	confirmed  map[confirmKey]lsn
	known      map[int]map[lsn]struct{} // LSNs sent to clients, by WAL generation
	excused    map[string]int
}

type prefixKey struct {
	slot       *slot
	generation int
}

type confirmKey struct {
	process, slot string
	generation    int
}

// prefix locates the first row in the WAL whose LSN may not be confirmed yet. It only advances.
type prefix struct{ entry, row int }

// streamCheck is the checker's state for one stream.
type streamCheck struct {
	flush    lsn
	started  lsn // confirmed_flush_lsn when the stream began
	last     time.Time
	reported map[string]bool // kinds of violation already reported
}

func newChecker(s *Server, cfg CheckerConfig) *Checker {
	return &Checker{
		s: s, cfg: cfg,
		prefixes:  make(map[prefixKey]*prefix),
		confirmed: make(map[confirmKey]lsn),
		known:     make(map[int]map[lsn]struct{}),
		allowed:   make(map[Allowance]int),
		excused:   make(map[string]int),
	}
}

// Violations returns the violations so far, oldest first.
func (ch *Checker) Violations() []Violation {
	ch.s.mu.Lock()
	defer ch.s.mu.Unlock()
	return append([]Violation(nil), ch.violations...)
}

// Statuses returns the number of status updates checked.
func (ch *Checker) Statuses() int {
	ch.s.mu.Lock()
	defer ch.s.mu.Unlock()
	return ch.statuses
}

// Excuse suspends the status interval check for a stalled or suspended process.
func (ch *Checker) Excuse(process string) {
	ch.s.mu.Lock()
	defer ch.s.mu.Unlock()
	ch.excused[process]++
}

// Expect cancels one call to Excuse.
func (ch *Checker) Expect(process string) {
	ch.s.mu.Lock()
	defer ch.s.mu.Unlock()
	for c := range ch.s.conns {
		if c.stream != nil && c.process == process {
			ch.silenceLocked(c.stream)
			c.stream.streamCheck.last = time.Now()
		}
	}
	ch.excused[process]--
}

func (ch *Checker) startedLocked(w *walsender) {
	w.streamCheck = streamCheck{started: w.slot.confirmed, last: time.Now(), reported: make(map[string]bool)}
	ch.knowLocked(w, w.slot.confirmed)
	if ch.allowLocked(TemporarySlot, w.slot.owner != nil) || !ch.cfg.NeedLock || ch.locksLocked(w.c) {
		return
	}
	ch.reportOnceLocked(w, Harmless, "lock", "slot %q is streamed on a connection that holds no advisory lock: two leaders are possible", w.slot.name)
}

func (ch *Checker) knowLocked(w *walsender, at lsn) {
	if ch.known[w.generation] == nil {
		ch.known[w.generation] = make(map[lsn]struct{})
	}
	ch.known[w.generation][at] = struct{}{}
}

func (ch *Checker) statusLocked(w *walsender, write, flush, apply lsn) {
	ch.statuses++
	v := &w.streamCheck
	ch.silenceLocked(w)
	v.last = time.Now()

	if write < flush {
		ch.reportOnceLocked(w, NoEarlyAck, "write", "status write=%s is below flush=%s", write, flush)
	}
	if apply > max(write, flush) {
		ch.reportOnceLocked(w, NoEarlyAck, "apply", "status apply=%s is above write=%s", apply, write)
	}
	if flush < v.flush {
		ch.reportOnceLocked(w, NoEarlyAck, "backwards", "status flush=%s goes back: %s was confirmed in this stream", flush, v.flush)
		return
	}
	if flush == 0 {
		return
	}
	if v.flush == 0 {
		before := ch.confirmed[w.confirmKey()]
		if flush < before && !ch.allowLocked(RewoundSlot, flush >= v.started) {
			ch.reportOnceLocked(w, NoEarlyAck, "carried", "status flush=%s goes back: this process confirmed %s before, and the server remembers %s",
				flush, before, v.started)
		}
	}

	from := max(v.flush, v.started)
	v.flush = flush
	if flush > w.highestSent {
		ch.reportOnceLocked(w, NoEarlyAck, "unsent", "status flush=%s is beyond %s, the last position that this stream was sent", flush, w.highestSent)
	} else if _, ok := ch.known[w.generation][flush]; !ok {
		ch.reportOnceLocked(w, NoEarlyAck, "unknown", "status flush=%s is no position of this server: neither the end of a commit nor of a keepalive", flush)
	}
	if w.slot.owner == nil {
		ch.prefixLocked(w, flush)
		ch.recordConfirmedLocked(w.slot, from, flush)
	}
	key := w.confirmKey()
	ch.confirmed[key] = max(ch.confirmed[key], flush)
}

func (w *walsender) confirmKey() confirmKey {
	return confirmKey{w.c.process, w.slot.name, w.generation}
}

// prefixLocked checks that flush does not pass an event that is unpublished, or whose row still has
// to be marked or deleted.
func (ch *Checker) prefixLocked(w *walsender, flush lsn) {
	key := prefixKey{w.slot, w.generation}
	p := ch.prefixes[key]
	if p == nil {
		// Start checking at the slot's confirmed LSN. Earlier rows can be pending through no fault
		// of the relay, if a failover lost their published_at update.
		p = &prefix{entry: ch.s.wal.at(max(w.slot.origin, w.streamCheck.started))}
		ch.prefixes[key] = p
	}

	r, missing := ch.advanceLocked(p, w.slot)
	if r == nil || flush <= r.txn.Final {
		return
	}
	ch.reportOnceLocked(w, NoEarlyAck, "early", "status flush=%s covers transaction %d (commit %s, end %s), but event %s (row %d) of it is %s",
		flush, r.txn.XID, r.txn.Final, r.txn.End, r.EventID, r.ID, missing)
}

// recordConfirmedLocked sets Fate.Confirmed for the commits between two LSNs.
func (ch *Checker) recordConfirmedLocked(sl *slot, from, to lsn) {
	for _, e := range ch.s.wal.entries[ch.s.wal.at(from):] {
		if e.end > to {
			return
		}
		if e.kind != entryCommit || e.txn.Final < from {
			continue
		}
		for _, r := range e.txn.rows {
			r.confirmed = r.confirmed || sl.streams(r) && !ch.deletedBeforeHandoverLocked(sl, r)
		}
	}
}

// checkProgressLocked checks a stream position that is being stored in walrelay_state: like a
// confirmed LSN, it must not pass an unfinished row. ordinal counts rows within the commit at.
func (ch *Checker) checkProgressLocked(c *Conn, owner shard.ID, at lsn, ordinal uint32) {
	for key, p := range ch.prefixes {
		if key.generation != ch.s.generation || ch.s.slots[key.slot.name] != key.slot || key.slot.shard != owner {
			continue
		}

		r, missing := ch.advanceLocked(p, key.slot)
		if r == nil || at < r.txn.Final {
			continue
		}

		n := uint32(0)
		for _, other := range r.txn.rows {
			if other == r {
				break
			}
			if key.slot.streams(other) {
				n++
			}
		}
		if at > r.txn.Final || ordinal > n {
			ch.addLocked(NoEarlyAck, c.process, "progress %s/%d passes event %s (row %d, at %s/%d), which is %s",
				at, ordinal, r.EventID, r.ID, r.txn.Final, n, missing)
		}
	}
}

func (ch *Checker) advanceLocked(p *prefix, sl *slot) (blocked *row, missing string) {
	w := &ch.s.wal
	for ; p.entry < len(w.entries) && w.entries[p.entry].end <= w.flush; p.entry, p.row = p.entry+1, 0 {
		e := &w.entries[p.entry]
		if e.kind != entryCommit || e.txn.Final < sl.origin {
			continue
		}

		for ; p.row < len(e.txn.rows); p.row++ {
			r := e.txn.rows[p.row]
			if missing := ch.missingLocked(sl, r); missing != "" && !ch.allowLocked(DeletedBeforeHandover, ch.deletedBeforeHandoverLocked(sl, r)) {
				return r, missing
			}
		}
	}
	return nil, ""
}

// missingLocked returns why a row's LSN may not be confirmed yet, or "".
func (ch *Checker) missingLocked(sl *slot, r *row) string {
	switch {
	case r.Relation != "", !sl.streams(r), !r.PublishedAt.IsZero():
		return ""
	case ch.cfg.Resolved != nil && !r.deadLettered && !ch.cfg.Resolved(r.EventID):
		return "not resolved"
	case ch.cfg.After == Keep:
		return ""
	case r.firstSettled == 0 && r.marked.IsZero() && r.gone == present:
		if !r.txn.shown {
			return "resolved but not settled: its transaction is not visible yet"
		}
		return "resolved but not settled"
	case r.settled > ch.s.wal.flush:
		return "settled by a commit that is not on disk"
	}
	return ""
}

// deletedBeforeHandoverLocked reports whether the application has deleted a row that was committed before the last
// switch from polling to streaming.
func (ch *Checker) deletedBeforeHandoverLocked(sl *slot, r *row) bool {
	if r.gone != removedByApp {
		return false
	}

	for _, v := range slices.Backward(ch.s.states) {
		if v.Snapshot != "" && shardNamed(v.table) == sl.shard {
			until, err := pglogrepl.ParseLSN(v.Until)
			return err == nil && r.txn.Final < until
		}
	}
	return false
}

// checkSettleLocked checks that a row being marked or deleted is on Kafka or dead-lettered.
func (ch *Checker) checkSettleLocked(c *Conn, r *row) {
	if ch.cfg.Resolved == nil || r.deadLettered || ch.cfg.Resolved(r.EventID) {
		return
	}
	ch.addLocked(Delivered, c.process, "row %d is settled, but Kafka has not acknowledged its event %s: a crash now would lose it", r.ID, r.EventID)
	ch.violations[len(ch.violations)-1].Settled = r.EventID
}

// checkStateWriteLocked checks that the writer of walrelay_state holds the advisory lock.
func (ch *Checker) checkStateWriteLocked(c *Conn, phase string) {
	ch.s.history.Leaders = append(ch.s.history.Leaders, c.activity())
	if ch.cfg.NeedLock && !ch.locksLocked(c) {
		ch.addLocked(Harmless, c.process, "state %q is written on a connection that holds no advisory lock: two leaders are possible", phase)
	}
}

func (ch *Checker) locksLocked(c *Conn) bool {
	for _, l := range ch.s.locks {
		if l.holder == c {
			return true
		}
	}
	return false
}

func (ch *Checker) endedLocked(w *walsender) { ch.silenceLocked(w) }

func (ch *Checker) silenceLocked(w *walsender) {
	silent := time.Since(w.streamCheck.last)
	if w.timeout > 0 && silent > w.timeout/2+ch.cfg.Slack && !ch.allowLocked(StalledProcess, ch.excused[w.c.process] > 0) {
		ch.reportOnceLocked(w, Harmless, "silence", "no status for %s; wal_sender_timeout is %s and half of it is the limit", silent, w.timeout)
	}
}

func (ch *Checker) reportOnceLocked(w *walsender, guarantee, kind, format string, args ...any) {
	if w.streamCheck.reported[kind] {
		return
	}
	w.streamCheck.reported[kind] = true
	ch.addLocked(guarantee, w.c.process, format, args...)
}

func (ch *Checker) addLocked(guarantee, process, format string, args ...any) {
	ch.violations = append(ch.violations, Violation{Guarantee: guarantee, Process: process, At: time.Now(), Detail: fmt.Sprintf(format, args...)})
}
