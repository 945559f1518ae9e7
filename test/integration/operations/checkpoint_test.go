package operations

import (
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/sink"
	"walrelay/test/integration/fixture"
)

// A row cannot overwrite a checkpoint. If an earlier release has let one do so, the printed advice leads out.
func TestDamagedCheckpoint(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_DELIVERY", "exactly-once"))
	key := f.DB.Text(t, "SELECT concat_ws('-', 'walrelay', system_identifier, current_database(), 'outbox'::regclass::oid, 0) FROM pg_control_system()")
	relay := f.Relay(t).Ready(t)
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, topic) "+
		"VALUES ('Order', '"+key+"', 'Changed', '{}', '"+sink.CheckpointTopic+"')")
	f.DB.Exec(t, insertOrder)
	f.Events(t, 1)
	f.Settled(t)
	relay.Stop(t)
	if got := f.DB.Text(t, "SELECT coalesce(string_agg(d::text, ''), '') FROM outbox_dead_letter d"); !strings.Contains(got, "is reserved") {
		t.Fatalf("dead letters: %q", got)
	}

	damage := func(key string) {
		client := f.Kafka.Client(t, kgo.RecordPartitioner(kgo.ManualPartitioner()))
		if err := client.ProduceSync(t.Context(), &kgo.Record{Topic: sink.CheckpointTopic, Key: []byte(key), Value: []byte("{}")}).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}
	damage(key + "of2") // another relay's
	expectFinding(t, f, "ok", "checkpoints", "is compacted")

	damage(key)
	findings := f.Doctor(t)
	i := slices.IndexFunc(findings, func(f fixture.Finding) bool { return f.Check == "checkpoints" && f.Status == "fail" })
	const advice = "KAFKA_TRANSACTIONAL_ID=walrelay-2"
	if i < 0 || len(findings[i].Fix) != 1 || !strings.Contains(findings[i].Fix[0].Text, advice) {
		t.Fatalf("doctor does not advise %s: %v", advice, findings)
	}

	relay = f.Relay(t)
	relay.Await(t, advice)
	f.DB.Exec(t, insertOrder)
	relay.Stop(t)

	name, value, _ := strings.Cut(advice, "=")
	f.Setenv(name, value)
	relay = f.Relay(t).Ready(t)
	f.Events(t, 2)
	relay.Stop(t)
	if records := f.ReadAll(t); len(records) != 2 {
		t.Errorf("%d records for 2 events", len(records))
	}
	expectFinding(t, f, "ok", "checkpoints", "is compacted")
}
