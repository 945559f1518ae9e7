package frameworks

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/internal/localdev"
	"walrelay/test/debezium"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// With the manual's properties, a sink receives keys and headers unchanged, and no aborted record.
func TestKafkaConnectSink(t *testing.T) {
	harness.Only(t, harness.Frameworks)
	f := fixture.New(t)
	worker := startConnect(t, f.Kafka)
	topic := f.Kafka.Topic(t, 1)
	produceAborted(t, f.Kafka, topic)

	f.Setenv("ROUTER_TOPIC", topic)
	f.Relay(t).Ready(t)
	f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, created_at) VALUES
		('Order', '007', 'Created', '{"total": 9.90}', '2026-01-31T08:00:00.119Z'),
		('Order', 'last', 'Created', '{"total": 0.12345678901234567890}', '2026-01-31T08:00:00.120Z')`)
	f.Settled(t)

	file := filepath.Join(t.TempDir(), "records")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	properties := sinkProperties(t)
	properties["connector.class"] = "RecordingSink"
	properties["topics"] = topic
	properties["file"] = file
	if err := worker.Put(t.Context(), f.Service, properties); err != nil {
		t.Fatal(err)
	}

	fixture.Await(t, "the sink has the last event", func() bool { return strings.Contains(read(t, file), "last") })
	want := "007 {total=9.9} 007 2026-01-31T08:00:00.119Z\n" +
		"last {total=0.12345678901234568} last 2026-01-31T08:00:00.12Z\n" // the manual warns of the rounding
	if got := read(t, file); got != want {
		t.Errorf("the sink has received\n%swant\n%s", got, want)
	}
}

// sinkProperties returns the connector properties of the page for consumers.
func sinkProperties(t *testing.T) map[string]string {
	t.Helper()
	_, section, _ := strings.Cut(read(t, "../../docs/events/consumers.md"), "\n## Kafka Connect\n")
	block := codeBlock.FindStringSubmatch(section)
	if block == nil {
		t.Fatal("consumers.md has no properties for Kafka Connect")
	}

	properties := map[string]string{}
	for line := range strings.FieldsSeq(block[1]) {
		name, value, _ := strings.Cut(line, "=")
		properties[name] = value
	}
	return properties
}

// startConnect starts a worker that has RecordingSink, and the converters of Kafka's sample configuration.
func startConnect(t *testing.T, kafka *harness.Cluster) *debezium.Worker {
	t.Helper()
	if !kafka.Real {
		harness.Skip(t, t.Name(), "Kafka Connect needs Apache Kafka")
	}
	install, err := debezium.Find(t.Context(), localdev.Config{Cache: os.Getenv("WALRELAY_CACHE")}, os.Getenv(harness.EnvFetch) != "", nil)
	if err != nil {
		harness.Skip(t, t.Name(), err.Error())
	}

	plugin := filepath.Join(t.TempDir(), "sink")
	if err := os.CopyFS(plugin, os.DirFS("testdata/connect")); err != nil {
		t.Fatal(err)
	}

	javac := filepath.Join(filepath.Dir(install.Java), "javac")
	out, err := exec.CommandContext(t.Context(), javac, "-cp", install.ClassPath(), filepath.Join(plugin, "RecordingSink.java")).CombinedOutput()
	if err != nil {
		t.Fatalf("compile the sink: %v\n%s", err, out)
	}

	const json = "org.apache.kafka.connect.json.JsonConverter"
	worker, err := debezium.New(t.Context(), install, debezium.Options{
		Brokers:  kafka.Brokers(),
		Flags:    []string{"-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"},
		Settings: map[string]string{"plugin.path": filepath.Dir(plugin), "key.converter": json, "value.converter": json},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(worker.Tail())
		}
		if err := worker.Close(); err != nil {
			t.Error(err)
		}
	})
	return worker
}

func produceAborted(t *testing.T, kafka *harness.Cluster, topic string) {
	t.Helper()
	client := kafka.Client(t, kgo.TransactionalID(topic))
	if err := client.BeginTransaction(); err != nil {
		t.Fatal(err)
	}
	if err := client.ProduceSync(t.Context(), &kgo.Record{Topic: topic, Key: []byte("aborted"), Value: []byte("{}")}).FirstErr(); err != nil {
		t.Fatal(err)
	}
	if err := client.EndTransaction(t.Context(), kgo.TryAbort); err != nil {
		t.Fatal(err)
	}
}
