// Package oracle records the events committed to an outbox and checks the records in Kafka against
// the delivery guarantees.
package oracle

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/outbox"
	"walrelay/test/harness"
)

// Committed is one outbox row whose transaction is known to have committed.
type Committed struct {
	EventID outbox.EventID
	RowID   int64
	Key     string // the record key that it must have: the partition key, else the aggregate id
}

// Consumed is one record as a consumer saw it.
type Consumed struct {
	EventID   outbox.EventID
	Topic     string
	Key       string
	Partition int32
	Offset    int64
	At        time.Time // when it was published, by the relay's clock
	Replayed  bool      // published by walrelay replay
}

// FromRecords converts the records that have an event_id header and ignores the rest.
func FromRecords(records []*kgo.Record) []Consumed {
	consumed := make([]Consumed, 0, len(records))
	for _, r := range records {
		if id, ok := harness.EventIDOf(r); ok {
			_, replayed := harness.HeaderOf(r, "replayed")
			consumed = append(consumed, Consumed{
				EventID: id, Topic: r.Topic, Key: string(r.Key), Partition: r.Partition, Offset: r.Offset, At: r.Timestamp, Replayed: replayed,
			})
		}
	}
	return consumed
}

// Result is the violations of each guarantee (docs/concepts/guarantees.md).
type Result struct {
	Lost       []Committed // committed but not on Kafka
	Unexpected []Consumed  // on Kafka and never committed
	Swapped    []Swap      // first deliveries that violate commit order for their key and topic
	Rekeyed    []Consumed  // published with the wrong key
	Duplicates int         // redeliveries; the number allowed depends on the faults
	Repeated   []Consumed  // the records counted in Duplicates
	Stale      []Consumed  // last record of its key and topic, but not the newest event
}

// Swap is an event that arrived after a later-committed event with the same key.
type Swap struct{ Late, Before Consumed }

// Check compares committed events with consumed records. committed must be in commit order per key;
// consumed may be in any order.
func Check(committed []Committed, consumed []Consumed) Result {
	var v Result
	order := make(map[outbox.EventID]int, len(committed))
	for i, c := range committed {
		order[c.EventID] = i
	}

	consumed = slices.Clone(consumed)
	slices.SortStableFunc(consumed, func(a, b Consumed) int {
		return cmp.Or(strings.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Offset, b.Offset))
	})

	type stream struct{ topic, key string }
	newest := map[stream]Consumed{} // the latest commit seen for each key and topic
	last := map[stream]Consumed{}
	seen := make(map[outbox.EventID]struct{}, len(committed))
	for _, r := range consumed {
		position, ours := order[r.EventID]
		if !ours {
			v.Unexpected = append(v.Unexpected, r)
			continue
		}

		s := stream{r.Topic, r.Key}
		if !r.Replayed { // a replay publishes old events on request
			last[s] = r
		}
		if _, again := seen[r.EventID]; again {
			v.Duplicates++
			v.Repeated = append(v.Repeated, r)
			continue
		}

		seen[r.EventID] = struct{}{}
		if r.Key != committed[position].Key {
			v.Rekeyed = append(v.Rekeyed, r)
		}
		if before, any := newest[s]; any && order[before.EventID] > position {
			v.Swapped = append(v.Swapped, Swap{Late: r, Before: before})
			continue
		}
		newest[s] = r
	}

	for s, r := range last {
		if r.EventID != newest[s].EventID {
			v.Stale = append(v.Stale, r)
		}
	}

	for _, c := range committed {
		if _, ok := seen[c.EventID]; !ok {
			v.Lost = append(v.Lost, c)
		}
	}
	return v
}

// Verify fails the test for each violated guarantee. The caller must check duplicates.
func Verify(t testing.TB, committed []Committed, consumed []Consumed) Result {
	t.Helper()
	v := Check(committed, consumed)
	if n := len(v.Lost); n > 0 {
		t.Errorf("delivered: %d of %d committed events are not on Kafka: %s", n, len(committed),
			summarize(v.Lost, func(c Committed) string { return fmt.Sprintf("row %d %s key %q", c.RowID, c.EventID, c.Key) }))
	}
	if n := len(v.Swapped); n > 0 {
		t.Errorf("ordered: %d events came after a later one of their key: %s", n,
			summarize(v.Swapped, func(s Swap) string {
				return fmt.Sprintf("%s key %q: %s at %d/%d after %s at %d/%d", s.Late.Topic, s.Late.Key,
					s.Late.EventID, s.Late.Partition, s.Late.Offset, s.Before.EventID, s.Before.Partition, s.Before.Offset)
			}))
	}
	if n := len(v.Stale); n > 0 {
		t.Errorf("ends with the newest: %d keys end on an older event: %s", n, summarize(v.Stale, position))
	}
	if n := len(v.Unexpected); n > 0 {
		t.Errorf("%d records match no committed row: %s", n, summarize(v.Unexpected, position))
	}
	if n := len(v.Rekeyed); n > 0 {
		t.Errorf("faithful: %d records have another key than their row: %s", n, summarize(v.Rekeyed, position))
	}
	return v
}

func position(r Consumed) string {
	return fmt.Sprintf("%s key %q at %s %d/%d", r.EventID, r.Key, r.Topic, r.Partition, r.Offset)
}

// summarize formats the first five items.
func summarize[T any](all []T, name func(T) string) string {
	const enough = 5
	var names []string
	for _, one := range all[:min(len(all), enough)] {
		names = append(names, name(one))
	}
	if more := len(all) - enough; more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(names, "; ")
}
