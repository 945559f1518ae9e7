package chaos

import (
	"encoding/hex"
	"fmt"
	"hash/maphash"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/outbox"
	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
)

// event is a row whose transaction reached COMMIT, whatever the outcome.
type event struct {
	oracle.Committed
	topic     string
	value     uint64 // hash of the payload
	trace     string // value of the trace header
	committed bool
	copies    []record // in offset order

	unreadAtDeletion bool // its topic was deleted before any copy was read
}

func (e *event) first() record { return e.copies[0] }
func (e *event) last() record  { return e.copies[len(e.copies)-1] }
func (e *event) awaited() bool { return len(e.copies) == 0 && !e.unreadAtDeletion }

func (e *event) String() string {
	return fmt.Sprintf("row %d key %q on %s %v", e.RowID, e.Key, e.topic, e.copies)
}

// record is one copy of an event in Kafka.
type record struct {
	at        time.Time // when the relay produced it
	offset    int64
	producer  int64 // Kafka's producer id
	fromTable bool  // it has no position header, so it was not streamed
}

func (r record) String() string {
	return fmt.Sprintf("(offset %d at %s, producer %d, from table: %t)", r.offset, r.at.Format("15:04:05.000"), r.producer, r.fromTable)
}

// confirmation records a time by which the first n events were confirmed to PostgreSQL.
type confirmation struct {
	at time.Time
	n  int
}

// duplicate is two consecutive copies of an event.
type duplicate struct {
	*event
	previous, again record
	confirmed       time.Time // when it was first seen to be confirmed; set by confirmedBefore
	tookTurns       bool      // set by checkGuarantees
}

// ledger tracks all committed events and consumed records. For debugging, it also logs the event
// ids to a file before and after each commit.
type ledger struct {
	file    *os.File
	service string // topic prefix
	seed    maphash.Seed

	mu struct {
		sync.Mutex
		events        map[outbox.EventID]*event
		order         []*event // committed events, in commit order per key
		low           int      // events in order[:low] are in Kafka or on a deleted topic
		consumed      []oracle.Consumed
		offsets       map[string]map[int32]int64 // next offset to read, by topic and partition
		duplicates    []duplicate
		destroyed     int // records that were unread when their topic was deleted
		confirmations []confirmation
		restarts      []time.Time // times of PostgreSQL restarts
		suspensions   []suspension
		mismatched    []string // records that differ from their rows
		unexpected    []string // records that match no event
		unknown       struct{ committed, not int }
		moved         chan struct{} // closed when a record of a new event was read
	}
}

func newLedger(path, service string) (*ledger, error) {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, fmt.Errorf("open the journal: %w", err)
	}
	l := &ledger{file: file, service: service, seed: maphash.MakeSeed()}
	l.mu.events = map[outbox.EventID]*event{}
	l.mu.offsets = map[string]map[int32]int64{}
	l.mu.moved = make(chan struct{})
	return l, nil
}

// write appends a line in one system call, so that a kill cannot truncate it.
func (l *ledger) write(word string, rows []oracle.Committed) error {
	var b strings.Builder
	b.WriteString(word)
	for _, r := range rows {
		b.WriteByte(' ')
		b.WriteString(hex.EncodeToString(r.EventID[:]))
	}
	b.WriteByte('\n')
	_, err := l.file.WriteString(b.String())
	return err
}

// Committing implements oracle.Journal.
func (l *ledger) Committing(events []oracle.Event, rows []oracle.Committed) error {
	l.mu.Lock()
	for i, e := range events {
		l.mu.events[rows[i].EventID] = &event{
			Committed: rows[i], topic: topicOf(l.service, e), value: maphash.String(l.seed, e.Payload), trace: traceOf(e),
		}
	}
	l.mu.Unlock()
	return l.write("committing", rows)
}

// Ended implements oracle.Journal.
func (l *ledger) Ended(rows []oracle.Committed, o oracle.Outcome) error {
	l.mu.Lock()
	word := "rolled-back"
	if o.Committed {
		word = "committed"
		for _, r := range rows {
			e := l.mu.events[r.EventID]
			e.committed = true
			l.mu.order = append(l.mu.order, e)
		}
	}
	if o.Unanswered {
		word += " unknown-at-first"
		if o.Committed {
			l.mu.unknown.committed += len(rows)
		} else {
			l.mu.unknown.not += len(rows)
		}
	}
	l.mu.Unlock()
	return l.write(word, rows)
}

// generationStride is added to offsets each time a topic is recreated, to keep them increasing.
const generationStride = int64(1) << 40

// read adds a consumed record.
func (l *ledger) read(r *kgo.Record, generation int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.offsets[r.Topic] == nil {
		l.mu.offsets[r.Topic] = map[int32]int64{}
	}

	l.mu.offsets[r.Topic][r.Partition] = r.Offset + 1
	if r.Attrs.IsControl() {
		return // a transaction marker
	}

	where := fmt.Sprintf("%s %d/%d", r.Topic, r.Partition, r.Offset)
	id, ok := harness.EventIDOf(r)
	e := l.mu.events[id]
	if !ok || e == nil {
		l.mu.unexpected = append(l.mu.unexpected, where)
		return
	}

	l.mu.consumed = append(l.mu.consumed, oracle.Consumed{
		EventID: id, Topic: r.Topic, Key: string(r.Key), Partition: r.Partition, Offset: int64(generation)*generationStride + r.Offset,
	})

	trace, _ := harness.HeaderOf(r, "trace")
	if r.Topic != e.topic || string(r.Key) != e.Key || trace != e.trace || maphash.Bytes(l.seed, r.Value) != e.value {
		l.mu.mismatched = append(l.mu.mismatched, fmt.Sprintf("%s at %s: key %q, trace %q, value %.60q", id, where, r.Key, trace, r.Value))
	}

	_, streamed := harness.HeaderOf(r, "position")
	e.copies = append(e.copies, record{at: r.Timestamp, offset: r.Offset, producer: r.ProducerID, fromTable: !streamed})
	if n := len(e.copies); n > 1 {
		l.mu.duplicates = append(l.mu.duplicates, duplicate{event: e, previous: e.copies[n-2], again: e.last()})
		return
	}
	close(l.mu.moved)
	l.mu.moved = make(chan struct{})
}

// committed is the number of events that are known to have committed.
func (l *ledger) committed() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.mu.order)
}

// records is the number of records that were read.
func (l *ledger) records() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.mu.consumed)
}

// settled reports whether the first n committed events are in Kafka or on a deleted topic. moved is closed when
// the next new event arrives.
func (l *ledger) settled(n int) (yes bool, moved <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.mu.low < len(l.mu.order) && !l.mu.order[l.mu.low].awaited() {
		l.mu.low++
	}
	return l.mu.low >= n, l.mu.moved
}

// missing returns the events among the first n that are neither in Kafka nor on a deleted topic.
func (l *ledger) missing(n int) (all []*event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range l.mu.order[:n] {
		if e.awaited() {
			all = append(all, e)
		}
	}
	return all
}

// confirmed notes that the first n events are confirmed to PostgreSQL now.
func (l *ledger) confirmed(n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.confirmations = append(l.mu.confirmations, confirmation{time.Now(), n})
}

// suspension is a period for which the leader was stopped, beyond its lease.
type suspension struct{ from, to time.Time }

// resuming records that a leader is about to continue.
func (l *ledger) resuming(stoppedAt time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.suspensions = append(l.mu.suspensions, suspension{stoppedAt, time.Now()})
}

// restarting records a restart of PostgreSQL.
func (l *ledger) restarting() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.restarts = append(l.mu.restarts, time.Now())
}

// confirmedBefore returns the duplicates of events that had been confirmed before they were produced again.
func (l *ledger) confirmedBefore() (all []duplicate) {
	l.mu.Lock()
	defer l.mu.Unlock()
	index := make(map[*event]int, len(l.mu.order))
	for i, e := range l.mu.order {
		index[e] = i
	}

	for _, r := range l.mu.duplicates {
		// Confirmations are cumulative, so only the last one before the duplicate matters.
		i, _ := slices.BinarySearchFunc(l.mu.confirmations, r.again.at, func(m confirmation, t time.Time) int { return m.at.Compare(t) })
		if i == 0 {
			continue
		}
		m := l.mu.confirmations[i-1]
		if at, known := index[r.event]; known && at < m.n {
			r.confirmed = l.mu.confirmations[slices.IndexFunc(l.mu.confirmations, func(c confirmation) bool { return at < c.n })].at
			all = append(all, r)
		}
	}
	return all
}

// consumedOffsets returns the sum of the next offsets to read in the topic's current generation.
func (l *ledger) consumedOffsets(topic string) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	var n int64
	for _, next := range l.mu.offsets[topic] {
		n += next
	}
	return n
}

// deleted records that a topic was deleted while it held the given number of unread records.
func (l *ledger) deleted(topic string, unread int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.mu.offsets, topic)
	if unread <= 0 {
		return
	}

	l.mu.destroyed += unread
	for _, e := range l.mu.events {
		if e.topic == topic && len(e.copies) == 0 {
			e.unreadAtDeletion = true
		}
	}
}
