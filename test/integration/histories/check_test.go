package histories

import (
	"encoding/json"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/harness"
)

// maxCopies separates the duplicates that a history's few restarts can cause from an endless repetition.
const maxCopies = 9

// check stops the relay, and compares the topic with the committed events.
func (w *world) check() {
	w.stop()

	var received []*event
	var numbers []int
	for _, record := range w.ReadAll(w.t) {
		e := w.checkRecord(record)
		received = append(received, e)
		numbers = append(numbers, e.content.Number)
	}
	w.t.Logf("the topic has the events %v", numbers)

	w.checkCopies(received)
	w.checkOrder(received)
}

// checkRecord returns the event of a record, which must be unchanged.
func (w *world) checkRecord(record *kgo.Record) *event {
	id, _ := harness.HeaderOf(record, "event_id")
	number := slices.IndexFunc(w.events, func(e *event) bool { return e.id == id })
	if number < 0 {
		w.t.Fatalf("changed: no event has the id %q of the record %.100q", id, record.Value)
	}
	e := w.events[number]

	var got content
	if err := json.Unmarshal(record.Value, &got); err != nil || got != e.content {
		w.t.Errorf("changed: event %d has the value %.100q", number, record.Value)
	}
	if string(record.Key) != e.key {
		w.t.Errorf("changed: event %d has the key %q, want %q", number, record.Key, e.key)
	}
	if typeName, _ := harness.HeaderOf(record, "event_type"); !strings.HasPrefix(typeName, e.typeName) {
		w.t.Errorf("changed: event %d has the type %q, want %q", number, typeName, e.typeName)
	}
	return e
}

func (w *world) checkCopies(received []*event) {
	copies := map[*event]int{}
	for _, e := range received {
		copies[e]++
	}

	for number, e := range w.events {
		if copies[e] == 0 && !e.excluded {
			w.t.Errorf("lost: event %d is not on the topic", number)
		}
		if allowed := w.allowedCopies(e); copies[e] > allowed {
			w.t.Errorf("surplus: event %d is on the topic %d times, want at most %d", number, copies[e], allowed)
		}
	}
}

func (w *world) allowedCopies(e *event) int {
	switch {
	case e.excluded && !e.lacksStatus:
		return 0
	case e.interrupted && w.history.delivery == "at-least-once":
		return maxCopies
	case e.identityChanged:
		return 2
	default:
		return 1
	}
}

// checkOrder requires that a key's events first appear in commit order, and that it ends on its newest event.
func (w *world) checkOrder(received []*event) {
	newest := map[string]int{}
	last := map[string]*event{}
	for i, e := range received {
		isFirstCopy := slices.Index(received, e) == i
		if isFirstCopy && e.content.Number < newest[e.key] {
			w.t.Errorf("reordered: event %d follows event %d", e.content.Number, newest[e.key])
		}
		newest[e.key] = max(newest[e.key], e.content.Number)
		last[e.key] = e
	}

	for key, e := range last {
		if e.content.Number != newest[key] && !e.identityChanged {
			w.t.Errorf("outdated: a key ends on event %d, want %d", e.content.Number, newest[key])
		}
	}
}
