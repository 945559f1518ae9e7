package simulation

import (
	"bytes"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/outbox"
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
	maxRows, maxBytes := windowRows, int64(windowBytes)
	if w.plan.Setup.Exact {
		maxBytes += transactionBytes
	}
	if st.Mode == string(relay.Polling) { // one batch, plus published rows that are locked
		maxRows, maxBytes = maxRows+w.plan.Setup.BatchRows, int64(w.plan.Setup.BatchBytes)
	}
	w.mu.Lock()
	row := w.row + 1024 // the largest payload, plus room for the other columns
	if st.InFlight+st.Unsettled > maxRows*9/10 || st.InFlightBytes > maxBytes*9/10 {
		w.counts.Full = 1
	}
	w.mu.Unlock()
	maxTracked := maxRows
	if s := w.plan.Setup; s.State && !s.Exact {
		maxTracked = deferredRows
	}
	if st.InFlight+st.Unsettled > maxTracked || st.InFlight > maxRows {
		w.violate(BoundedMemory, "relay %d has %d rows in flight (limit %d) and %d unsettled (limit for both %d)", p.n, st.InFlight, maxRows, st.Unsettled, maxTracked)
	}
	if st.InFlightBytes > maxBytes+row {
		w.violate(BoundedMemory, "relay %d has %d bytes in flight; the limit is %d and one row", p.n, st.InFlightBytes, maxBytes)
	}
}

// expected is a committed event.
type expected struct {
	at      int // index in commit order
	row     pgfake.Row
	txn     *pgfake.Txn
	fate    pgfake.Fate
	lost    bool // PostgreSQL lost the commit
	trace   *trace
	records int
}

func (e *expected) String() string {
	return fmt.Sprintf("event %s (row %d, committed at %.3fs, deleted=%v dead-lettered=%v)%v",
		e.row.EventID, e.row.ID, e.txn.CommitTime.Sub(bubbleStart).Seconds(), e.fate.Removed, e.fate.DeadLettered, e.trace)
}

// record is one copy of an event on Kafka.
type record struct {
	*expected
	attempt *attempt
	copy    int // 0 for the first
}

// eventsOf returns the transactions' outbox rows, except those inserted as already published.
func (w *world) eventsOf(txns []*pgfake.Txn) []*expected {
	var all []*expected
	for _, txn := range txns {
		fates := w.pg.Fates(txn)
		for i, r := range txn.Rows() {
			if r.Relation == "" && r.PublishedAt.IsZero() {
				all = append(all, &expected{at: len(all), row: r, txn: txn, fate: fates[i]})
			}
		}
	}
	return all
}

// check compares Kafka's records with PostgreSQL's commits after all relays have stopped.
func (w *world) check(consumed []*kgo.Record) {
	txns := w.pg.Txns()
	committed := w.eventsOf(txns)
	byID := make(map[outbox.EventID]*expected, len(committed))
	for _, txn := range txns {
		delete(w.commits, txn)
	}
	for txn := range w.commits {
		for _, e := range w.eventsOf([]*pgfake.Txn{txn}) {
			e.lost, byID[e.row.EventID] = true, e
		}
	}
	for _, e := range committed {
		byID[e.row.EventID] = e
		w.deadLettered = w.deadLettered || e.fate.DeadLettered
	}
	w.ledger.mu.Lock()
	for id, e := range byID {
		e.trace = w.ledger.traceLocked(id)
	}
	w.ledger.mu.Unlock()
	w.counts.Events, w.counts.Records = len(committed), len(consumed)

	for _, records := range w.checkRecords(consumed, byID) {
		w.checkOrder(records)
		w.checkNewest(records)
	}
	w.checkDelivery(committed)
	w.checkRedeliveries(byID)
	w.checkPauses(byID)
	copied, _ := w.pg.Copies()
	for _, id := range copied {
		if !w.ledger.copies[id] {
			w.violateAt(0, NothingDropped, "dead letter %s is recorded as copied, but the dead-letter topic does not have it", id)
		}
	}
	for _, v := range w.pg.Checker().Violations() {
		w.violateAt(v.At.Sub(w.began), v.Guarantee, "%s", v.Detail)
	}
	for _, sql := range w.pg.Unhandled() {
		w.violateAt(0, NothingRuns, "pgfake has no handler for %s", sql)
	}
}

// orderingKey is the scope of the ordering guarantee.
type orderingKey struct{ topic, key string }

// checkRecords checks each record by itself, and groups those of surviving commits by key.
func (w *world) checkRecords(consumed []*kgo.Record, byID map[outbox.EventID]*expected) map[orderingKey][]record {
	byKey := make(map[orderingKey][]record)
	for _, r := range consumed {
		e := byID[eventOf(r)]
		if e == nil {
			w.violateAt(0, Faithful, "topic %s has event %q, which was never committed as pending", r.Topic, header(r, "event_id"))
			continue
		}
		rec := record{e, e.trace.attemptOf(r), e.records}
		e.records++
		w.checkContent(r, e)
		if rec.copy > 0 {
			w.checkDuplicate(rec)
		}
		if !e.lost {
			key := orderingKey{r.Topic, string(r.Key)}
			byKey[key] = append(byKey[key], rec)
		} else if !w.exempt(w.lostCommitExemption(rec)) {
			w.violateAt(0, Faithful, "Kafka has an event that PostgreSQL does not: %v", e)
		}
	}
	return byKey
}

func (w *world) checkContent(r *kgo.Record, e *expected) {
	row := &e.row
	if topic, key := routed(*row); r.Topic != topic || string(r.Key) != key || !bytes.Equal(r.Value, row.Payload) {
		w.violateAt(0, Faithful, "event %s has topic %s, key %q and a value of %d bytes; want %s, %q and %d bytes",
			row.EventID, r.Topic, r.Key, len(r.Value), topic, key, len(row.Payload))
	}
	origin := ""
	if row.Headers != nil {
		origin = row.AggregateID
	}
	for _, h := range [...]struct{ key, want string }{
		{"event_type", row.EventType}, {"aggregate_type", row.AggregateType}, {"aggregate_id", row.AggregateID}, {writerHeader, origin},
	} {
		if got := header(r, h.key); string(got) != h.want {
			w.violateAt(0, Faithful, "event %s has header %s=%q, want %q", row.EventID, h.key, got, h.want)
		}
	}
	var created time.Time
	if err := created.UnmarshalText(header(r, "created_at")); err != nil || created.Sub(row.CreatedAt).Abs() >= time.Microsecond {
		w.violateAt(0, Faithful, "event %s has header created_at=%q, want %v", row.EventID, header(r, "created_at"), row.CreatedAt)
	}
}

// routed applies the documented default routing.
func routed(r pgfake.Row) (topic, key string) {
	topic, key = "app."+r.AggregateType+"."+r.EventType, r.AggregateID
	if r.Topic != nil {
		topic = *r.Topic
	}
	if r.PartitionKey != nil {
		key = *r.PartitionKey
	}
	return topic, key
}

func (w *world) checkDelivery(committed []*expected) {
	for _, e := range committed {
		switch {
		case e.records > 0:
			if e.fate.Settled.IsZero() && !e.fate.Removed && !e.fate.DeadLettered {
				w.counts.Unsettled++
			}
		case w.exempt(w.lossExemption(e)):
		case w.poison[e.row.EventID]:
			w.violateAt(0, NothingDropped, "a poison row was skipped silently: %v", e)
		default:
			w.violateAt(0, Delivered, "Kafka does not have %v", e)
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
			if topic, _ := routed(e.row); (pause.topic == "" || pause.topic == topic) && !w.exempt(w.formerLeaderExemption(a)) {
				w.violateAt(0, Paused, "produced during a pause: %v", e)
			}
		}
	}
}
