package audit

import (
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"

	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// An event whose record was deleted is reported as unknown if size-based retention applies, and as
// missing if it is younger than retention.ms.
func TestWhatRetentionMayHaveDeletedIsNotMissing(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		config                   string
		code                     int
		missing, unknown, limits int64
	}{
		"by size": {config: "retention.bytes=1000000000", unknown: 100, limits: 1},
		"by time": {config: "retention.ms=604800000", code: 1, missing: 100},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("KAFKA_TOPIC_CONFIG", c.config))
			published(t, f, oracle.Load{Until: 100})
			deleteRecords(t, f, f.Service+".order.placed")
			r := run(t, f, c.code)
			limits := int64(strings.Count(strings.Join(r.Limits, "\n"), "its retention may have deleted"))
			if r.Rows != 100 || r.Missing != c.missing || r.Unknown != c.unknown || limits != c.limits {
				t.Errorf("%+v", r)
			}
		})
	}
}

func TestIdlePartitionDoesNotExplainALoss(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "KAFKA_TOPIC_CONFIG", "retention.bytes=1000000000")
	publish(t, f, insert(30, "n", "'{}'"))
	deleteRecords(t, f, f.Service+".events")
	publish(t, f, insert(1, "'a'", "'{}'"))
	lose(t, f, "a")
	wantCounts(t, run(t, f, 1), audit.Counts{Rows: 32, Found: 1, Missing: 1, Unknown: 30})
}

// The fake broker compacts on demand; a real one does so on a schedule.
func TestCompactionExplainsOnlySupersededEvents(t *testing.T) {
	t.Parallel()
	broker, err := kfake.NewCluster(kfake.NumBrokers(1))
	if err != nil {
		t.Fatal(err)
	}
	defer broker.Close()

	f := newFixture(t, "KAFKA_BROKERS", broker.ListenAddrs()[0],
		"KAFKA_TOPIC_PARTITIONS", "1", "KAFKA_TOPIC_CONFIG", "cleanup.policy=compact,delete.retention.ms=0")
	publish(t, f, insert(3, "'a'", "'{}'")+insert(1, "'erased'", "'{}'")+insert(1, "'erased'", "null"))
	publish(t, f, insert(1, "'b'", "'{}'"))
	broker.Compact()
	wantCounts(t, run(t, f, 0), audit.Counts{Rows: 6, Found: 2, Unknown: 4})

	run(t, f, 1, "--strict")
	lose(t, f, "a")
	lose(t, f, "never seen")
	wantCounts(t, run(t, f, 1), audit.Counts{Rows: 8, Found: 2, Unknown: 4, Missing: 2})
}

func deleteRecords(t *testing.T, f *fixture.Fixture, topic string) {
	t.Helper()
	admin := kadm.NewClient(f.Kafka.Client(t))
	ends, err := admin.ListEndOffsets(t.Context(), topic)
	if err == nil {
		_, err = admin.DeleteRecords(t.Context(), ends.Offsets())
	}
	if err != nil {
		t.Fatal(err)
	}
}
