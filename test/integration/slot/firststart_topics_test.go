package slot

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/sink"
	"walrelay/test/integration/fixture"
)

func TestFirstStartAsksForTheEarlierPublishersTopics(t *testing.T) {
	t.Parallel()
	for _, settings := range []string{"", "RELAY_EXISTING_ROWS=publish RELAY_MODE=wal"} {
		t.Run(settings, func(t *testing.T) {
			t.Parallel()
			to := newTakeover(t, sink.Murmur2, settings+" ROUTER_TOPIC=")
			to.insert(1, "now()", "now()")
			to.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) SELECT 'Order', 'b', 'paid' FROM generate_series(1, 200)")

			to.expectDoctorFails("set ROUTER_TOPIC")
			to.refusal("another publisher has marked rows", "("+to.Service+".order.created)", "set ROUTER_TOPIC={service}.{aggregate}.{event}")

			left := to.DB.Text(t, "SELECT (SELECT count(*) FROM walrelay_state) || ' ' || count(*) FROM outbox WHERE published_at IS NULL")
			if left != "0 200" {
				t.Errorf("the numbers of state rows and of pending rows are %s", left)
			}

			to.set("ROUTER_TOPIC={service}.{aggregate}.{event}")
			to.Relay(t).Ready(t)
		})
	}
}

func TestEventsSurviveTheRefusalOfDefaultTopics(t *testing.T) {
	t.Parallel()
	for _, settings := range []string{"RELAY_EXISTING_ROWS=skip", "RELAY_AFTER_PUBLISH=keep RELAY_MODE=wal"} {
		t.Run(settings, func(t *testing.T) {
			t.Parallel()
			to := newTakeover(t, sink.Murmur2, settings+" ROUTER_TOPIC=")
			to.insert(1, "now()", "now()")
			to.write(2)
			to.refusal("set ROUTER_TOPIC")
			to.write(3)
			to.expectDoctorFails("set ROUTER_TOPIC")
			to.refusal("set ROUTER_TOPIC")

			to.set("ROUTER_TOPIC=orders")
			to.Relay(t).Ready(t)
			to.write(4)
			to.expectPublished("3", "4")
		})
	}
}

func TestFirstStartWithKeepWaitsAndIsRestartedWithoutIt(t *testing.T) {
	t.Parallel()
	for existing, want := range map[string][]string{"skip": {"2", "3"}, "auto": {"1", "2", "3"}} {
		t.Run(existing, func(t *testing.T) {
			t.Parallel()
			to := newTakeover(t, sink.CRC32, "RELAY_AFTER_PUBLISH=keep RELAY_MODE=wal")
			to.write(1)
			waiting := to.Relay(t)
			waiting.Await(t, "KAFKA_PARTITIONER=crc32")
			to.write(2)
			waiting.Stop(t)

			withoutKeep := "RELAY_AFTER_PUBLISH=mark RELAY_MODE=auto KAFKA_PARTITIONER=crc32 RELAY_EXISTING_ROWS=" + existing
			to.set(withoutKeep)
			if existing == "skip" {
				to.refusal("set RELAY_AFTER_PUBLISH=keep again, with RELAY_MODE=wal")
				to.set("RELAY_AFTER_PUBLISH=keep RELAY_MODE=wal")
				keeping := to.Relay(t)
				to.expectPublished("2")
				keeping.Stop(t)
				to.set(withoutKeep)
			}
			to.Relay(t).Ready(t)
			to.write(3)
			to.expectPublished(want...)
			to.Settled(t)
		})
	}
}

func TestFirstStartNeedsNoTopic(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ settings, sql string }{
		"the default topic exists": {settings: "ROUTER_FORMAT=debezium"},
		"the rows name topics":     {sql: "ALTER TABLE outbox ADD IF NOT EXISTS topic text; UPDATE outbox SET topic = 'gone'"},
		"a map names topics":       {settings: "ROUTER_TOPIC_MAP=Invoice=invoices"},
		"only skip has marked":     {"RELAY_EXISTING_ROWS=skip", "UPDATE outbox SET published_at = NULL"},
		"only a slot has messages": {settings: "REPLICATION_MESSAGE_PREFIX=outbox RELAY_MODE=wal RELAY_AFTER_PUBLISH=keep RELAY_KEEP_DEAD_LETTERS=true"},
		"the rows are drafts": {
			"OUTBOX_PENDING=status=NEW,published_at", "ALTER TABLE outbox ADD status text DEFAULT 'DRAFT'; UPDATE outbox SET published_at = NULL"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			to := newTakeover(t, sink.Murmur2, "ROUTER_TOPIC= RELAY_MODE=polling "+c.settings)
			if err := to.broker.CreateTopic("outbox.event.Order", 1, nil); err != nil {
				t.Fatal(err)
			}
			to.insert(1, "now()", "now()")
			to.DB.Exec(t, c.sql)
			to.Relay(t).Ready(t)
		})
	}
}

// Each shard can see the marks of the other's skip.
func TestShardsThatSkipNeedNoTopic(t *testing.T) {
	t.Parallel()
	to := newTakeover(t, sink.Murmur2, "ROUTER_TOPIC= RELAY_MODE=polling RELAY_EXISTING_ROWS=skip RELAY_SHARDS=2")
	to.insert(1, "now()", "now()")
	to.Binary(t).Ready(t)
}

func TestFirstStartNeedsNoTopicForFilteredRows(t *testing.T) {
	t.Parallel()
	to := newTakeover(t, sink.Murmur2, "ROUTER_TOPIC=")
	to.publishOnlyOrders()
	to.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, published_at) VALUES ('Mail', 'a', 'sent', now())")
	to.Relay(t).Ready(t)
}

// The relay's marks include a row without a topic, as that of a dead letter or of a retired event type is.
func TestEmptiedStateNeedsNoTopic(t *testing.T) {
	t.Parallel()
	to := newTakeover(t, sink.Murmur2, "ROUTER_TOPIC= RELAY_MODE=wal")
	r := to.Relay(t).Ready(t)
	to.write(1)
	to.Settled(t)
	r.Stop(t)

	to.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, published_at) VALUES ('Order', 'a', 'retired', now())")
	to.DB.Exec(t, "TRUNCATE walrelay_state")
	to.Relay(t).Ready(t)
}

// The event is written while the relay asks Kafka for the default topic, which exists.
func TestSkipPrecedesTheSearchForTopics(t *testing.T) {
	t.Parallel()
	to := newTakeover(t, sink.Murmur2, "RELAY_EXISTING_ROWS=skip RELAY_MODE=polling ROUTER_TOPIC= ROUTER_SERVICE=shop")
	if err := to.broker.CreateTopic("shop.order.created", 1, nil); err != nil {
		t.Fatal(err)
	}
	to.insert(1, "now()", "now()")
	to.write(2)

	to.broker.ControlKey(int16(kmsg.Metadata), func(r kmsg.Request) (kmsg.Response, error, bool) {
		if len(r.(*kmsg.MetadataRequest).Topics) > 0 {
			to.broker.DropControl()
			to.write(3)
		}
		return nil, nil, false
	})

	r := to.Relay(t).Ready(t)
	to.Settled(t)
	fixture.Contains(t, r.Log(), `not sent to Kafka" rows=1`)
	fixture.Await(t, "one event is published", func() bool { return r.Metric(t, "walrelay_rows_settled_total") == 1 })
}
