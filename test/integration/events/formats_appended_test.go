package events

import (
	"strings"
	"testing"

	"walrelay/outbox"
	"walrelay/test/integration/fixture"
)

// Ids and keys have no length limit, as in the first release.
func TestLongKeyIsAppendedAndPublished(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	r := f.Relay(t).Ready(t)
	events, err := outbox.NewAppender(outbox.Config{})
	if err != nil {
		t.Fatal(err)
	}

	long := strings.Repeat("k", 5000)
	draft := outbox.Draft{AggregateType: "Order", AggregateID: long, EventType: "OrderCreated", Payload: "{}", PartitionKey: long}
	if _, err := events.Append(t.Context(), f.DB.Connect(t), draft); err != nil {
		t.Fatal(err)
	}
	if record := first(t, f, f.Service+".order.created"); string(record.Key) != long {
		t.Errorf("the record has a key of %d bytes, want %d", len(record.Key), len(long))
	}
	r.Stop(t)
}
