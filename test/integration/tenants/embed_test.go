package tenants

import (
	"errors"
	"testing"

	"walrelay/relay"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// An embedding program needs no logger, no registry and no internal package.
func TestEmbeddedRelayWithDefaultOptions(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	r := f.Relay(t, func(o *relay.Options) {
		test := *o
		*o = relay.DefaultOptions()
		o.Database = test.Database
		o.Kafka.Brokers = test.Kafka.Brokers
		o.Relay.OnPoison = relay.Halt
		// Unique slot and topic names.
		o.Replication = test.Replication
		o.Router = test.Router
	}).Ready(t)

	publish(t, f)
	f.Events(t, 2)
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, topic) VALUES ('Order', '1', 'Created', '{}', 'not a topic')")
	if err := r.Wait(t); !errors.As(err, new(*relay.PoisonError)) {
		t.Errorf("got %v, want a PoisonError", err)
	}
}

// MemoryShares = 8 gives the relay an eighth of the 64 MiB memory limit, which lowers its limit on
// bytes in flight from 10 MiB to 1,280 KiB, including the overhead of each record.
func TestMemoryShareLimitsBytesInFlight(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	kafka := harness.NewProxy(t)
	r := f.Relay(t, f.KafkaThrough(kafka), func(o *relay.Options) { o.Internal.MemoryShares = 8 }).Ready(t)
	fixture.Await(t, "streaming", func() bool { return r.Status().Phase == "streaming" })

	const insert = "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) SELECT 'Order', '1', 'Created', to_jsonb(repeat('x', 10000))"
	f.DB.Exec(t, insert)
	f.Settled(t)

	kafka.Pause()
	f.DB.Exec(t, insert+" FROM generate_series(1, 300)")
	var peak int64
	sample := func() int64 { peak = max(peak, r.Status().InFlightBytes); return peak }
	fixture.Await(t, "a full window", func() bool { return sample() >= 900<<10 })

	kafka.Resume()
	fixture.Await(t, "all events", func() bool { sample(); return r.Status().Published == 301 })
	if peak > 1280<<10 {
		t.Errorf("%d bytes were in flight, want at most 1,280 KiB", peak)
	}
}
