package settings

import (
	"encoding/json"
	"strings"
	"testing"

	"walrelay/config"
	"walrelay/decoder"
	"walrelay/postgres/setup"
	"walrelay/postgres/state"
	store "walrelay/postgres/table"
)

var describedTable = store.Info{HasPublishedAt: true, Columns: []decoder.Column{{Name: "aggregate_id"}, {Name: "buyer"}}}

// routedOutbox returns the outbox for NAME=value pairs, and the host in KAFKA_BROKERS, which stands for the cluster's id.
func routedOutbox(t *testing.T, pairs string) (o *store.Outbox, cluster string) {
	t.Helper()
	cfg, _, err := config.Load(append([]string{"DATABASE_URL=postgres://db/shop", "KAFKA_BROKERS=blue:1"}, strings.Fields(pairs)...))
	if err != nil {
		t.Fatal(err)
	}

	o, _, err = setup.Routed(cfg.Setup())
	if err != nil {
		t.Fatal(err)
	}
	return o, strings.TrimSuffix(cfg.Kafka.Brokers[0], ":1")
}

func TestDifferences(t *testing.T) {
	const debezium = "ROUTER_FORMAT=debezium "
	var all string
	for _, c := range []struct{ leader, own, want string }{
		{"", "KAFKA_BROKERS=green:1", "the cluster id of KAFKA_BROKERS is green instead of blue"},
		{"ROUTER_SERVICE=orders", "", "ROUTER_SERVICE is shop instead of orders"},
		{"ROUTER_TOPIC=events", "", "ROUTER_TOPIC is {service}.{aggregate}.{event} instead of events"},
		{"ROUTER_TOPIC_MAP=order=orders", "", "ROUTER_TOPIC_MAP is unset instead of order=orders"},
		{"", "ROUTER_TOPIC_REGEX=(.*)", "ROUTER_TOPIC_REGEX is '(.*)' instead of unset"},
		{debezium + "ROUTER_TOPIC_RENAME=a=>b", debezium, "ROUTER_TOPIC_RENAME is unset instead of 'a=>b'"},
		{"OUTBOX_COLUMN_AGGREGATE_ID=buyer", "", "OUTBOX_COLUMN_AGGREGATE_ID is aggregate_id instead of buyer"},
		{"OUTBOX_COLUMN_PARTITION_KEY=buyer", "", "OUTBOX_COLUMN_PARTITION_KEY is partition_key instead of buyer"},
		{debezium + "ROUTER_KEY_CONVERTER=json", debezium, "ROUTER_KEY_CONVERTER is string instead of json"},
		{"ROUTER_FORMAT=cloudevents KAFKA_PARTITIONER=crc32", "", "ROUTER_FORMAT is native instead of cloudevents; KAFKA_PARTITIONER is murmur2 instead of crc32"},
		{"ROUTER_SCHEMA_REGISTRY_URL=https://user:secret@registry", "", "ROUTER_SCHEMA_REGISTRY_URL is unset instead of set"},
		{"OUTBOX_PENDING=status=NEW", `OUTBOX_PENDING=status="NEW"`, ""},
		{"OUTBOX_PENDING=status=NEW", "OUTBOX_PENDING=status=OPEN", "OUTBOX_PENDING is status=OPEN instead of status=NEW"},
		{"OUTBOX_COLUMN_PUBLISHED_AT=sent_at", "", "OUTBOX_COLUMN_PUBLISHED_AT is published_at instead of sent_at"},

		// The effective values are equal.
		{"", "ROUTER_SERVICE=shop ROUTER_TOPIC={service}.{aggregate}.{event} KAFKA_PARTITIONER=murmur2 OUTBOX_PENDING=published_at", ""},
		{"", "ROUTER_TOPIC=shop.{aggregate}.{event}", ""},
		{"", "OUTBOX_COLUMN_PARTITION_KEY=-", ""},
		{"ROUTER_TOPIC=events ROUTER_SERVICE=a", "ROUTER_TOPIC=events ROUTER_SERVICE=b", ""},
		{"ROUTER_TOPIC_MAP=a=x,b=y", "ROUTER_TOPIC_MAP=b=y,a=x,", ""},
		{debezium, debezium + "ROUTER_KEY_CONVERTER=string ROUTER_TOPIC=outbox.event.{aggregate_type} OUTBOX_COLUMN_PARTITION_KEY=buyer", ""},
		{"ROUTER_SCHEMA_REGISTRY_URL=http://a", "ROUTER_SCHEMA_REGISTRY_URL=http://b", ""},
	} {
		leader, leaderCluster := routedOutbox(t, c.leader)
		last := state.Settings{Naming: state.Naming{}.NextNaming(leader), Selection: state.SelectionOf(leader, describedTable), Routing: leader.Routing}
		last.Routing.Cluster = leaderCluster
		if text, _ := json.Marshal(last); strings.Contains(string(text), "secret") || strings.Contains(string(text), "://") {
			t.Errorf("%s stores %s", c.leader, text)
		}

		own, cluster := routedOutbox(t, c.own)
		if got := state.For(own).Compare(last, describedTable, cluster).String(); got != c.want {
			t.Errorf("%q after %q: got %q, want %q", c.own, c.leader, got, c.want)
		}
		if got := state.For(own).Compare(state.Settings{}, describedTable, cluster); len(got) > 0 {
			t.Errorf("%q differs from settings that are not stored: %s", c.own, got)
		}
		if got := state.For(leader).Compare(last, describedTable, ""); len(got) > 0 {
			t.Errorf("%q differs from itself while its cluster is unknown: %s", c.leader, got)
		}
		all += c.want
	}

	for _, s := range AllStored() {
		if strings.Contains(s.In, routing) && !strings.Contains(all, s.Name+" is ") {
			t.Errorf("no case shows that a change of %s is reported", s.Name)
		}
	}
}
