package retry

import (
	"errors"
	"testing"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/delivery/batch"
	"walrelay/outbox"
)

func TestRejectedRetryBlocksTheRestOfItsBatch(t *testing.T) {
	event := func(topic, key string) *outbox.Event {
		return &outbox.Event{AggregateType: []byte(topic), AggregateID: []byte(key)}
	}

	for name, c := range map[string]struct {
		blocksKeys, keyUnread bool
		later                 *outbox.Event
		admitted              bool
	}{
		"same key":                  {blocksKeys: true, later: event("t", "a")},
		"another key":               {blocksKeys: true, later: event("t", "b"), admitted: true},
		"another topic":             {blocksKeys: true, later: event("u", "a"), admitted: true},
		"unread key":                {blocksKeys: true, keyUnread: true, later: event("t", "b")},
		"unread key, another topic": {blocksKeys: true, keyUnread: true, later: event("u", "b"), admitted: true},
		"keys are not blocked":      {later: event("t", "a"), admitted: true},
	} {
		pass := &retryPass{deps: newRetrier(t.Output(), c.blocksKeys).deps}
		tracker := checkpoint.NewTracker(checkpoint.Options{Rows: 1})
		if err := tracker.Open(0, 0); err != nil {
			t.Fatal(err)
		}

		b := &batch.Batch{Window: &delivery.Window{Tracker: tracker}}
		row := checkpoint.Row{RowID: 1, EventID: outbox.EventID{1}}
		rejected := event("t", "a")
		rejected.KeyUnread = c.keyUnread

		if err := pass.Reject(b, rejected, row, tracker.Add(row, 1), errors.New("invalid")); err != nil {
			t.Fatal(err)
		}

		if got := pass.Admit(b, c.later, checkpoint.Row{}); got != c.admitted {
			t.Errorf("%s: admitted is %t, want %t", name, got, c.admitted)
		}
		if len(pass.failed) != 1 || pass.failed[0].Cause.Topic != "t" || tracker.InFlight() != 0 {
			t.Errorf("%s: the failures are %v with %d rows in flight, want one on topic t and none in flight", name, pass.failed, tracker.InFlight())
		}
	}
}
