package simulation

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/outbox"
	"walrelay/postgres/shard"
	"walrelay/relay"
	"walrelay/test/pgfake"
)

// The documented limits on rows and bytes in flight. They are not imported from the relay, so that
// raising a limit there fails the check.
const (
	windowRows  = 16384
	windowBytes = 10 << 20

	// transactionBytes limits the uncommitted rows that the brokers have, which take no memory.
	transactionBytes = 4 * windowBytes

	// deferredRows limits the published rows that are not yet marked or deleted. The relay tracks
	// them in an eighth of RELAY_MEMORY_LIMIT (64 MiB), at 88 bytes each, in blocks of 4,096.
	deferredRows = 64<<20/8/88 + 4096
)

func (w *world) checkMemory(p *process, st relay.Status) {
	maxRows := windowRows
	maxBytes := int64(windowBytes)
	if w.plan.Setup.Exact {
		maxBytes += transactionBytes
	}
	if st.Mode == string(relay.Polling) && w.pg.History().Polls.Include(p.host) { // one batch, plus published rows that are locked
		s := w.plan.Setup
		d := defaults()
		maxRows = maxRows + cmp.Or(s.BatchRows, d.BatchRows)
		maxBytes = int64(cmp.Or(s.BatchBytes, d.BatchBytes))
	}

	w.mu.Lock()
	row := w.row + 1024 // the largest payload, plus room for the other columns
	if st.InFlight+st.Unsettled > maxRows*9/10 || st.InFlightBytes > maxBytes*9/10 {
		w.counts.Full = 1
	}
	w.mu.Unlock()
	maxTracked := maxRows
	if w.hasState() && !w.plan.Setup.Exact {
		maxTracked = deferredRows
	}
	if st.InFlight+st.Unsettled > maxTracked || st.InFlight > maxRows {
		w.violate(BoundedMemory, "relay %d has %d rows in flight (limit %d) and %d unsettled (limit for both %d)",
			p.n, st.InFlight, maxRows, st.Unsettled, maxTracked)
	}
	if st.InFlightBytes > maxBytes+row {
		w.violate(BoundedMemory, "relay %d has %d bytes in flight; the limit is %d and one row", p.n, st.InFlightBytes, maxBytes)
	}
}

// expected is a committed event.
type expected struct {
	at      int // index in commit order
	row     pgfake.Row
	shard   shard.ID
	txn     *pgfake.Txn
	fate    pgfake.Fate
	lost    bool // PostgreSQL lost the commit
	trace   *trace
	records int
	commit  commit
	marks   marks

	allowed    allowances  // those that have permitted something
	excepted   []Exception // their exceptions
	unexpected allowances  // those that would have permitted the last violation, had the plan expected their exception

	destinations map[*routing]destination
}

func (e *expected) String() string {
	return fmt.Sprintf("event %s (row %d, committed at %.3fs, deleted=%v dead-lettered=%v, unexpected allowances %q)%v",
		e.row.EventID, e.row.ID, e.txn.CommitTime.Sub(bubbleStart).Seconds(), e.fate.Removed, e.fate.DeadLettered, e.unexpected.names(), e.trace)
}

// record is one copy of an event on Kafka.
type record struct {
	*expected
	attempt *attempt
	to      destination
	copy    int       // 0 for the first
	arrived time.Time // at the earliest: when the last of it and its partition's earlier records was produced
}

// eventsOf returns the transactions' outbox rows, except those inserted as already published.
func (w *world) eventsOf(txns []*pgfake.Txn) []*expected {
	var all []*expected
	unchecked := w.uncheckedSlots()
	for _, txn := range txns {
		fates := w.pg.Fates(txn)
		w.mu.Lock()
		for i, r := range txn.Rows() {
			if r.Relation == "" && r.PublishedAt.IsZero() {
				e := &expected{at: len(all), row: r, shard: w.shardOf(r), txn: txn, fate: fates[i], commit: w.commits[txn], marks: w.marks[r.EventID]}
				e.marks.beforeSlot = e.marks.beforeSlot || slices.ContainsFunc(unchecked, e.committing().overlaps)
				all = append(all, e)
			}
		}
		w.mu.Unlock()
	}
	return all
}

// check compares Kafka's records with PostgreSQL's commits after all relays have stopped.
func (w *world) check(consumed []*kgo.Record) {
	w.history = w.pg.History()
	w.gaps = w.actualGaps()
	txns := w.pg.Txns()
	committed := w.eventsOf(txns)
	w.committedEvents = committed
	byID := make(map[outbox.EventID]*expected, len(committed))

	for _, txn := range txns {
		delete(w.commits, txn)
	}
	w.checkIgnored(slices.AppendSeq(slices.Clone(txns), maps.Keys(w.commits)))

	for txn := range w.commits {
		for _, e := range w.eventsOf([]*pgfake.Txn{txn}) {
			e.lost, byID[e.row.EventID] = true, e
		}
	}

	for _, e := range committed {
		byID[e.row.EventID] = e
	}

	w.ledger.mu.Lock()
	for id, e := range byID {
		e.trace = w.ledger.traceLocked(id)
	}
	w.ledger.mu.Unlock()
	w.counts.Events = len(committed)
	w.counts.Records = len(consumed)

	for _, records := range w.checkRecords(consumed, byID) {
		w.checkOrder(records)
		w.checkNewest(records)
	}
	w.checkClaims(byID)
	w.checkDelivery(committed)
	w.checkRedeliveries(byID)
	w.checkPauses(byID)
	w.checkLossReports(byID)
	w.checkKafkaLossReport()

	copied, _ := w.pg.Copies()
	w.checkCopies(copied)
	w.checkServerViolations(w.pg.Checker().Violations(), byID)
	for _, sql := range w.pg.Unhandled() {
		w.violateAt(0, NothingRuns, "pgfake has no handler for %s", sql)
	}
}

func (w *world) checkKafkaLossReport() {
	if w.log.reportedKafkaLoss() && !w.allow(feignedLoss.when(slices.ContainsFunc(w.plan.Steps, feignsKafkaLoss))) {
		w.violateAt(0, Faithful, "a relay reports that Kafka lost acknowledged records, but no broker has lost any")
	}
}

// checkCopies verifies the dead letters that PostgreSQL records as copied to the dead-letter topic.
func (w *world) checkCopies(copied []outbox.EventID) {
	for _, id := range copied {
		if c := w.ledger.copies[id]; !c.written && !w.allow(rejectedCopy.when(c.rejected)) {
			w.violateAt(0, NothingDropped, "dead letter %s is recorded as copied, but the dead-letter topic does not have it", id)
		}
	}
}

func (w *world) checkServerViolations(found []pgfake.Violation, byID map[outbox.EventID]*expected) {
	for _, v := range found {
		if e := byID[v.Settled]; e == nil || !w.allowFor(e, markedAsKept.when(w.passesForKept(e))) {
			w.violateAt(v.At.Sub(w.began), v.Guarantee, "%s", v.Detail)
		}
	}
}

// checkRecords checks each record by itself, and groups those of surviving commits by destination.
func (w *world) checkRecords(consumed []*kgo.Record, byID map[outbox.EventID]*expected) map[destination][]record {
	records := make([]record, 0, len(consumed))
	latest := make(map[topicPartition]time.Time)
	for _, r := range consumed {
		e := byID[eventOf(r)]
		if e == nil || e.trace.attemptOf(r) == nil {
			w.violateAt(0, Faithful, "topic %s has event %s, which was never committed as pending, or never read", r.Topic, eventOf(r))
			continue
		}

		a := e.trace.attemptOf(r)
		partition := topicPartition{topic: r.Topic, partition: r.Partition}
		if a.produced.After(latest[partition]) {
			latest[partition] = a.produced
		}

		records = append(records, record{expected: e, attempt: a, to: destinationOf(r), copy: e.records, arrived: latest[partition]})
		e.records++
		a.consumed = true
		w.checkContent(r, e, a)
	}

	numberMovedCopies(records)
	byKey := make(map[destination][]record)
	for _, rec := range records {
		if rec.copy > 0 {
			w.checkDuplicate(rec)
		}
		if !rec.lost {
			byKey[rec.to] = append(byKey[rec.to], rec)
		} else {
			w.checkLostCommit(rec)
		}
	}
	return byKey
}

func (w *world) checkLostCommit(r record) {
	if !w.allowFor(r.expected, w.lostCommit(r)) {
		w.violateAt(0, Faithful, "Kafka has an event that PostgreSQL does not: %v", r.expected)
	}
}

// numberMovedCopies numbers the copies of an event by their arrival, if changed settings
// have sent them to different destinations. Offsets do not order those.
func numberMovedCopies(records []record) {
	byEvent := make(map[*expected][]*record)
	for i := range records {
		if r := &records[i]; r.records > 1 {
			byEvent[r.expected] = append(byEvent[r.expected], r)
		}
	}

	for _, copies := range byEvent {
		if !slices.ContainsFunc(copies, func(r *record) bool { return r.to != copies[0].to }) {
			continue
		}
		slices.SortStableFunc(copies, func(a, b *record) int { return a.arrived.Compare(b.arrived) })
		for i, r := range copies {
			r.copy = i
		}
	}
}

// checkPauses verifies that no relay read and produced an event between the leader's
// acknowledgement of walrelay pause and walrelay resume.
func (w *world) checkPauses(byID map[outbox.EventID]*expected) {
	for _, pause := range w.pauses {
		for _, a := range w.ledger.attempts {
			if a.produced.IsZero() || !a.read.After(pause.from) || !a.read.Before(pause.to) {
				continue
			}
			e := byID[a.event.id]
			paused := pause.topic == "" || pause.topic == a.process.routing.topic(&e.row)
			if paused && !w.allowFor(e, w.fenced(e)|bufferedEvent.when(w.buffered(e))) {
				w.violateAt(0, Paused, "produced during a pause: %v", e)
			}
		}
	}
}
