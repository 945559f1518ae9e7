package operations

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/sink"
	"walrelay/test/integration/fixture"
)

const insertOrder = "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '1', 'OrderCreated', '{}')"

// expectFinding runs doctor and requires a finding that contains text. Unless that finding is ok, no
// other finding of the same check may be.
func expectFinding(t *testing.T, f *fixture.Fixture, status, check, text string) {
	t.Helper()
	var out strings.Builder
	found := false
	passed := false
	for _, got := range f.Doctor(t) {
		fmt.Fprintln(&out, got)
		if got.Check == check {
			found = found || got.Status == status && strings.Contains(fmt.Sprint(got), text)
			passed = passed || got.Status == "ok"
		}
	}
	if !found || passed != (status == "ok") {
		t.Errorf("want %s for %q with %q:\n%s", status, check, text, &out)
	}
}

func TestDoctorChecksTheRegistry(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	f.DB.Exec(t, insertOrder)
	f.Setenv("ROUTER_SCHEMA_CHECK", "true")

	for _, c := range []struct {
		code   int
		body   string
		status string
		text   string
	}{
		{401, `{"error_code": 401}`, "fail", "check the credentials"},
		{404, "404 page not found", "fail", "publishing would be blocked"},
		{404, `{"error_code": 40401}`, "fail", "register a schema"},
		{200, `{"id": 1, "schemaType": "JSON", "schema": "{\"type\": 1}"}`, "fail", "cannot be used for validation"},
		{200, `{"id": 1, "schemaType": "JSON", "schema": "{}"}`, "ok", "order.created"},
	} {
		registry := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { http.Error(w, c.body, c.code) }))
		f.Setenv("ROUTER_SCHEMA_REGISTRY_URL", registry.URL)
		expectFinding(t, f, c.status, "registry", c.text)
		registry.Close()
	}
}

func TestDoctorDetectsAnotherPartitioner(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	f.DB.Exec(t, insertOrder)

	client := f.Kafka.Client(t, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	status := "fail" // the relay would wait while KAFKA_PARTITIONER is unset
	for _, worker := range []sink.Partitioner{sink.CRC32, sink.FNV1a, sink.Murmur2} {
		topic := f.Kafka.Topic(t, 3)
		f.Setenv("ROUTER_TOPIC", topic)
		expectFinding(t, f, "skip", "partitioner", "too few keys")

		var records []*kgo.Record
		for n := range 30 {
			r := &kgo.Record{Topic: topic, Key: fmt.Append(nil, n)}
			r.Partition, _ = worker.Partition(r.Key, 3)
			records = append(records, r)
		}

		if err := client.ProduceSync(t.Context(), records...).FirstErr(); err != nil {
			t.Fatal(err)
		}
		expectFinding(t, f, status, "partitioner", "set KAFKA_PARTITIONER="+string(worker))
		f.Setenv("KAFKA_PARTITIONER", string(worker))
		status = "warn"
		expectFinding(t, f, "ok", "partitioner", topic)
	}
}

func TestDoctorAndRunRejectUncompactedCheckpoints(t *testing.T) {
	t.Parallel()
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, sink.CheckpointTopic))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(cluster.Close)

	client, err := kgo.NewClient(kgo.SeedBrokers(cluster.ListenAddrs()...))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	f := fixture.New(t, fixture.Set("RELAY_DELIVERY", "exactly-once"), fixture.Set("KAFKA_BROKERS", cluster.ListenAddrs()[0]))
	expectFinding(t, f, "fail", "checkpoints", "cleanup.policy=compact")
	relay := f.Relay(t)
	relay.Await(t, "is not compacted")
	relay.Await(t, "kafka_session")
	if err := alter(t.Context(), kadm.NewClient(client), sink.CheckpointTopic, "cleanup.policy", "compact"); err != nil {
		t.Fatal(err)
	}
	expectFinding(t, f, "ok", "checkpoints", "is compacted")
	relay.Ready(t)
}

func TestDoctorFailsIfRunExits(t *testing.T) {
	for _, c := range []struct{ name, value, check, text string }{
		{"ROUTER_PARTITION", "shard", "table", "shard"},
		{"ROUTER_HEADERS", "tenant={tenant_id}", "table", "tenant_id"},
		{"POLLING_NOTIFY", "on", "notify", "walrelay_notify"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"), fixture.Set(c.name, c.value))
			expectFinding(t, f, "fail", c.check, c.text)
			if err := f.Relay(t).Wait(t); !strings.Contains(fmt.Sprint(err), c.text) {
				t.Errorf("run: %v, want %q", err, c.text)
			}
		})
	}
}

func TestDoctorReportsALeftoverSlot(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	f.Relay(t).Ready(t).Stop(t)
	f.Setenv("RELAY_MODE", "polling")
	expectFinding(t, f, "warn", "slot", "walrelay slot drop")
	expectFinding(t, f, "warn", "slot", "unless the relay polls only temporarily")
}

// The manual has doctor check the new settings while the relay with keep still runs.
func TestDoctorTestsTheMarkWhileAnotherRelayLeads(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "wal"), fixture.Set("RELAY_AFTER_PUBLISH", "keep"))
	f.Relay(t).Ready(t)
	f.DB.Exec(t, insertOrder)
	f.Setenv("RELAY_AFTER_PUBLISH", "mark")
	expectFinding(t, f, "ok", "triggers", "rolled back")
	f.DB.Exec(t, "ALTER TABLE outbox REPLICA IDENTITY NOTHING; CREATE PUBLICATION everything FOR ALL TABLES")
	expectFinding(t, f, "fail", "triggers", "replica identity")
}

func TestDoctorDoesNotPassAnUntestedTrigger(t *testing.T) {
	for _, action := range []string{"mark", "delete"} {
		t.Run(action, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_AFTER_PUBLISH", action))
			expectFinding(t, f, "skip", "triggers", "could not be tested")

			f.DB.Exec(t, `CREATE FUNCTION frozen() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'events are final'; END $$;
				CREATE TRIGGER frozen BEFORE UPDATE OR DELETE ON outbox FOR EACH ROW EXECUTE FUNCTION frozen()`)
			expectFinding(t, f, "warn", "triggers", "trigger frozen may reject")
			f.DB.Exec(t, insertOrder)
			expectFinding(t, f, "fail", "triggers", "events are final")
			f.DB.Exec(t, "DROP TRIGGER frozen ON outbox")
			expectFinding(t, f, "ok", "triggers", "rolled back")
		})
	}
}

func TestDoctorAgreesWithRunWithoutTheStateTable(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"), fixture.Set("RELAY_EXISTING_ROWS", "skip"))
	f.DB.Exec(t, "DROP TABLE walrelay_state, outbox_dead_letter")
	expectFinding(t, f, "warn", "dead letters", "will try to create it")
	expectFinding(t, f, "fail", "state", "RELAY_EXISTING_ROWS=skip")
	if err := f.Relay(t).Wait(t); !strings.Contains(fmt.Sprint(err), "RELAY_EXISTING_ROWS=skip") {
		t.Errorf("run: %v", err)
	}

	f.Setenv("RELAY_EXISTING_ROWS", "auto")
	expectFinding(t, f, "warn", "state", "will try to create it")
	expectFinding(t, f, "ok", "rows", "")
	f.Relay(t).Ready(t)
	expectFinding(t, f, "ok", "state", "")
}

// An initial snapshot marks its rows, and rows can arrive while the slot is created. The refusal stores nothing, so that
// the operator can also do without the snapshot.
func TestDoctorChecksTheSnapshotOfAnEmptyTable(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_AFTER_PUBLISH", "keep"), fixture.Set("RELAY_EXISTING_ROWS", "publish"))
	role := f.UseRelayRole(t)
	expectFinding(t, f, "ok", "snapshot", "")

	f.DB.Exec(t, "REVOKE UPDATE ON outbox FROM "+role)
	expectFinding(t, f, "fail", "snapshot", "GRANT UPDATE")
	fixture.Contains(t, f.Walrelay(t, 1, "run"), "GRANT UPDATE")

	f.Setenv("RELAY_EXISTING_ROWS", "")
	f.Relay(t).Await(t, "msg=streaming")
}
