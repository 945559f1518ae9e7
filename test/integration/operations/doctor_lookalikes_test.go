// Each check of doctor that samples rows, records or statistics must stay silent on a correct setup that resembles the
// faulty one. This file has the setups that are not in the test of their fault.

package operations

import (
	"fmt"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/integration/fixture"
)

// silent requires that doctor has run to its end, and that these checks have found no problem.
func silent(t *testing.T, findings []fixture.Finding, checks ...string) {
	t.Helper()
	for _, f := range findings {
		if f.Status == "fail" || slices.Contains(checks, f.Check) && (f.Status == "warn" || f.Status == "todo") {
			t.Errorf("doctor reports %+v", f)
		}
	}
}

func TestRowsThatResembleMistakes(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("ROUTER_HEADERS", "tenant"))
	f.DB.Exec(t, `ALTER TABLE outbox ADD tenant text, ADD updated_at timestamptz DEFAULT now(), ADD sent_at timestamptz;
		INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, headers)
		VALUES ('Order', '1', 'Created', '"{not JSON}"', '{"a": "null"}'), ('Order', '1', 'Created', '{"inner": "{}", "a": null}', '{}')`)
	silent(t, f.Doctor(t), "payload", "headers", "rows", "topics")

	// Each of these formats ignores one of the columns. Only Debezium's gives a NULL column a header.
	f.DB.Exec(t, `UPDATE outbox SET headers = '{"a": null}'`)
	silent(t, fixture.Doctor(t, append(f.Environ(), "ROUTER_FORMAT=cloudevents")), "headers")
	f.DB.Exec(t, "UPDATE outbox SET partition_key = ''")
	f.Setenv("ROUTER_FORMAT", "debezium")
	f.Setenv("ROUTER_TOPIC", f.Service+".events")
	findings := f.Doctor(t)
	silent(t, findings, "key")
	fixture.Contains(t, fmt.Sprint(warning(t, findings, `without a value ("tenant") from ROUTER_HEADERS`).Fix), "ROUTER_HEADERS")
	f.DB.Exec(t, "UPDATE outbox SET tenant = ''")
	silent(t, f.Doctor(t), "headers")
}

// A row's own topic makes up for a type from which no topic can be formed.
func TestRowsThatResembleUnroutableOnes(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) VALUES ('', '1', '')")
	warning(t, f.Doctor(t), "rows would be dead-lettered")
	f.DB.Exec(t, "UPDATE outbox SET topic = '"+f.Service+".events'")
	silent(t, f.Doctor(t), "topics")
}

// Producers spread records with no key or an empty one over the partitions, and rows can choose theirs.
func TestRecordsThatResembleAnotherPartitioner(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	topic := f.Kafka.Topic(t, 2)
	client := f.Kafka.Client(t, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	f.Setenv("ROUTER_TOPIC", topic)
	f.DB.Exec(t, "ALTER TABLE outbox ADD part int DEFAULT 1; "+insertOrder)

	spread := func(key []byte) {
		err := client.ProduceSync(t.Context(), &kgo.Record{Topic: topic, Key: key}, &kgo.Record{Topic: topic, Key: key, Partition: 1}).FirstErr()
		if err != nil {
			t.Fatal(err)
		}
	}

	spread(nil)
	spread([]byte{})
	silent(t, f.Doctor(t), "partitioner", "records")
	spread([]byte("1"))
	warning(t, f.Doctor(t), "on another partition")
	f.Setenv("ROUTER_PARTITION", "part")
	silent(t, f.Doctor(t), "partitioner")
}

const deletesSQL = "SELECT n_tup_del FROM pg_stat_user_tables WHERE relname = 'outbox'"

// execAndExit runs SQL in a backend of its own, which reports its statistics when it exits.
func execAndExit(t *testing.T, f *fixture.Fixture, sql string) {
	t.Helper()
	conn := f.DB.Connect(t)
	defer conn.Close(t.Context())
	if _, err := conn.Exec(t.Context(), sql); err != nil {
		t.Fatal(err)
	}
}

// PostgreSQL also counts the DELETE that doctor itself has tried and rolled back.
func TestDeletesOfADryRun(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "auto"), fixture.Set("RELAY_AFTER_PUBLISH", "delete"))
	execAndExit(t, f, insertOrder)
	f.Doctor(t)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1", deletesSQL+" AND n_tup_ins = 1")
	silent(t, withChecklist(t, f), "deletes", "deleted rows")
}

// After a reset of the statistics, they have the deletes of the expired rows, but not their marks.
func TestDeletesOfRetention(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "auto"), fixture.Set("OUTBOX_RETENTION", "1h"))
	execAndExit(t, f, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, published_at) "+
		"SELECT 'Order', n, 'Created', now() - interval '1 day' FROM generate_series(1, 20) n")
	relay := f.Relay(t)
	relay.Await(t, "msg=streaming")
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM outbox")
	relay.Stop(t)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "20", deletesSQL)

	silent(t, withChecklist(t, f), "deletes", "deleted rows")
	expectFinding(t, f, "skip", "deletes", "OUTBOX_RETENTION, or the application's")
	silent(t, fixture.Doctor(t, append(f.Environ(), "OUTBOX_RETENTION=0s")), "deletes")

	f.DB.Exec(t, insertOrder+"; DELETE FROM outbox")
	f.Relay(t)
	fixture.Await(t, "doctor reports what the relay has observed", func() bool { return warns(f.Doctor(t), "polling never sees them") })
}
