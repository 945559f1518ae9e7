package soak

import (
	"fmt"
	"io"
	"slices"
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
	payload   string
	sequence  int // index in ledger.order
	committed bool
	copies    int
}

// ledger checks each record of one pipeline as it is consumed. The pipeline has one writer, so the
// order of its transactions is the commit order. A ledger is safe for concurrent use.
type ledger struct {
	exactlyOnce bool
	journal     io.Writer
	violated    func(string)

	mu       sync.Mutex
	events   map[outbox.EventID]*event
	order    []*event
	newest   map[string]*event // the latest consumed event of each key
	consumed []oracle.Consumed
	offsets  map[int32]int64 // the next offset of each partition
}

func newLedger(exactlyOnce bool, journal io.Writer, violated func(string)) *ledger {
	return &ledger{exactlyOnce: exactlyOnce, journal: journal, violated: violated,
		events: map[outbox.EventID]*event{}, newest: map[string]*event{}, offsets: map[int32]int64{}}
}

// Committing implements oracle.Journal.
func (l *ledger) Committing(events []oracle.Event, rows []oracle.Committed) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, row := range rows {
		e := &event{Committed: row, payload: events[i].Payload, sequence: len(l.order)}
		l.events[row.EventID] = e
		l.order = append(l.order, e)
	}
	return nil
}

// Ended implements oracle.Journal.
func (l *ledger) Ended(rows []oracle.Committed, outcome oracle.Outcome) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, row := range rows {
		l.events[row.EventID].committed = outcome.Committed
	}
	_, err := fmt.Fprintf(l.journal, "%s transaction %+v %v\n", time.Now().Format(timeFormat), outcome, rows)
	return err
}

func (l *ledger) read(r *kgo.Record) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.offsets[r.Partition] = r.Offset + 1
	if r.Attrs.IsControl() {
		return
	}

	id, _ := harness.EventIDOf(r)
	position, _ := harness.HeaderOf(r, "position")
	record := fmt.Sprintf("record %d/%d, event %s, key %s, producer %d/%d, position %q", r.Partition, r.Offset, id, r.Key, r.ProducerID, r.ProducerEpoch, position)
	fmt.Fprintln(l.journal, r.Timestamp.Format(timeFormat), record)
	e := l.events[id]
	if e == nil {
		l.violated("never written: " + record)
		return
	}

	l.consumed = append(l.consumed, oracle.FromRecords([]*kgo.Record{r})...)
	e.copies++
	switch newest := l.newest[e.Key]; {
	case string(r.Key) != e.Key || string(r.Value) != e.payload:
		l.violated("differs from its row: " + record)
	case e.copies > 1:
		if l.exactlyOnce {
			l.violated("duplicate: " + record)
		}
	case newest != nil && newest.sequence > e.sequence:
		l.violated(fmt.Sprintf("out of order: %s follows event %s", record, newest.EventID))
	default:
		l.newest[e.Key] = e
	}
}

// counts returns the numbers of events written and records consumed.
func (l *ledger) counts() (events, records int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.order), len(l.consumed)
}

// reached reports whether a partition has been consumed up to the offset.
func (l *ledger) reached(partition int32, offset int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.offsets[partition] >= offset
}

// flowing fails unless the committed events in order[from:to] and a later one have been consumed.
func (l *ledger) flowing(from, to int) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range l.order[from:to] {
		if e.committed && e.copies == 0 {
			return fmt.Errorf("row %d, event %s, is not on Kafka", e.RowID, e.EventID)
		}
	}

	if !slices.ContainsFunc(l.order[to:], func(e *event) bool { return e.copies > 0 }) {
		return fmt.Errorf("none of %d new events is on Kafka", len(l.order)-to)
	}
	return nil
}

// check compares all records with the events that were acknowledged to the writer or are in the
// table. Result.Unexpected holds the events of unacknowledged commits that a failover lost: logical
// decoding does not wait for a synchronous standby, so they are no violation.
func (l *ledger) check(table []outbox.EventID) oracle.Result {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, id := range table {
		l.events[id].committed = true
	}

	var committed []oracle.Committed
	for _, e := range l.order {
		if e.committed {
			committed = append(committed, e.Committed)
		}
	}

	if n := len(committed) - len(table); n > 0 {
		l.violated(fmt.Sprintf("PostgreSQL lost %d acknowledged rows", n))
	}

	result := oracle.Check(committed, l.consumed)
	for _, e := range result.Lost {
		l.violated(fmt.Sprintf("lost: %+v", e))
	}
	for _, r := range result.Stale {
		l.violated(fmt.Sprintf("key ends on an older event: %+v", r))
	}
	return result
}
