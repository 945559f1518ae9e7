package operations

import (
	"fmt"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"

	"walrelay/test/integration/fixture"
)

// problemsOf returns the warnings and failures of one of doctor's checks.
func problemsOf(t *testing.T, f *fixture.Fixture, check string) []fixture.Finding {
	t.Helper()
	return slices.DeleteFunc(f.Doctor(t), func(found fixture.Finding) bool { return found.Check != check || found.Status == "ok" })
}

func TestDoctorNamesTheSettingsThatATopicLacks(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("ROUTER_TOPIC", "{service}.{aggregate}"))
	admin := kadm.NewClient(f.Kafka.Client(t))
	create := func(aggregate string, partitions int32, configs map[string]*string) {
		if _, err := admin.CreateTopic(t.Context(), partitions, 1, configs, f.Service+"."+aggregate); err != nil {
			t.Fatal(err)
		}
		f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) VALUES ('"+aggregate+"', '1', 'created')")
	}

	create("defaults", 1, nil)
	create("larger", 6, map[string]*string{"cleanup.policy": new("delete,compact"), "min.cleanable.dirty.ratio": new("0.5")})
	if got := problemsOf(t, f, "topic config"); len(got) > 0 {
		t.Errorf("without explicit settings, doctor reports %+v", got)
	}

	f.Setenv("KAFKA_TOPIC_PARTITIONS", "4")
	f.Setenv("KAFKA_TOPIC_CONFIG", "cleanup.policy=compact,delete,min.cleanable.dirty.ratio=.50")
	got := problemsOf(t, f, "topic config")
	if len(got) != 1 || got[0].Status != "warn" {
		t.Fatalf("doctor reports %+v, want one warning", got)
	}
	fixture.Contains(t, fmt.Sprint(got), ".defaults lacks KAFKA_TOPIC_PARTITIONS=4 (it has 1), cleanup.policy=compact,delete (it has delete):",
		"--partitions 4", "--add-config cleanup.policy='[compact,delete]'")
}

func TestDoctorFailsIfNoRowCanHaveATopic(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("OUTBOX_COLUMN_AGGREGATE_TYPE", "-"))
	f.DB.Exec(t, "ALTER TABLE outbox DROP topic")
	got := slices.DeleteFunc(f.Doctor(t), func(found fixture.Finding) bool { return found.Status != "fail" })
	if len(got) != 1 {
		t.Fatalf("for an empty table, doctor reports %+v, want one failure", got)
	}
	fixture.Contains(t, got[0].Text, "ROUTER_TOPIC", "OUTBOX_COLUMN_AGGREGATE_TYPE")

	applyFix(t, f, got[0])
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_id, event_type) VALUES ('1', 'OrderCreated')")
	expectFinding(t, f, "ok", "topics", "rows are routed to "+f.Service+".order-created")
}

func TestBrokersOfTwoClusters(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	other, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.ClusterID("other"))
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()

	f.Setenv("KAFKA_BROKERS", f.Kafka.Brokers()+","+other.ListenAddrs()[0])
	fixture.Contains(t, fmt.Sprint(problemsOf(t, f, "connection")), "fail", "names two clusters", `"other"`)
	fixture.Contains(t, f.Walrelay(t, 1, "run"), "names two clusters")

	f.Setenv("KAFKA_BROKERS", f.Kafka.Brokers()+","+f.Kafka.Brokers())
	if got := problemsOf(t, f, "connection"); len(got) > 0 {
		t.Errorf("with two addresses of one cluster, doctor reports %+v", got)
	}
}
