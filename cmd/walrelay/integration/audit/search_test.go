package audit

import (
	"io"
	"log/slog"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/cmd/walrelay/internal/progress"
	"walrelay/replication/slotlifecycle"
	"walrelay/test/integration/fixture"
)

// emptySegment starts a broker whose searches by timestamp find nothing, as Kafka's do if they meet a segment without
// records.
func emptySegment(t *testing.T, policy string) (*fixture.Fixture, *kfake.Cluster) {
	broker, err := kfake.NewCluster(kfake.NumBrokers(1))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(broker.Close)

	broker.ControlKey(kmsg.ListOffsets.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
		broker.KeepControl()
		topic := request.(*kmsg.ListOffsetsRequest).Topics[0]
		response := request.ResponseKind().(*kmsg.ListOffsetsResponse)
		response.Topics = []kmsg.ListOffsetsResponseTopic{{Topic: topic.Topic, Partitions: []kmsg.ListOffsetsResponseTopicPartition{{Offset: -1, Timestamp: -1}}}}
		return response, nil, topic.Partitions[0].Timestamp >= 0
	})
	return newFixture(t, "KAFKA_BROKERS", broker.ListenAddrs()[0], "ROUTER_TOPIC", "events",
		"KAFKA_TOPIC_PARTITIONS", "1", "KAFKA_TOPIC_CONFIG", "cleanup.policy="+policy), broker
}

func TestCompactedPartitionWithoutOffsetIsRead(t *testing.T) {
	t.Parallel()
	f, _ := emptySegment(t, "compact")
	publish(t, f, insert(3, "n::text", "'{}'"))
	wantCounts(t, *auditLastHour(t, f), audit.Counts{Rows: 3, Found: 3})

	lose(t, f, "lost")
	wantCounts(t, run(t, f, 1), audit.Counts{Rows: 4, Found: 3, Missing: 1})

	f.DB.Exec(t, "UPDATE outbox SET published_at = NULL")
	cfg := f.Config(t)
	conn, err := pgx.Connect(t.Context(), cfg.Database.URL)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	if _, err := conn.Exec(t.Context(), "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"); err != nil {
		t.Fatal(err)
	}

	options := audit.Options{Settings: cfg.Setup(), Kafka: cfg.Kafka, Log: slog.New(slog.DiscardHandler), Line: progress.NewLine(io.Discard, false)}
	absent, err := audit.FindAbsent(t.Context(), options, slotlifecycle.Candidates{Conn: conn})
	if err != nil {
		t.Fatal(err)
	}
	defer absent.Close()
	if absent.Found != 3 {
		t.Errorf("a recovery finds %d of the 3 events on Kafka", absent.Found)
	}
}

func TestPartitionIsReadAfterDeleteRecords(t *testing.T) {
	t.Parallel()
	f, broker := emptySegment(t, "delete")
	publish(t, f, insert(1, "'deleted'", "'{}'"))
	if err := broker.DeleteRecords("events", 0, 1); err != nil {
		t.Fatal(err)
	}
	f.DB.Exec(t, "DELETE FROM outbox")

	publish(t, f, insert(2, "n::text", "'{}'"))
	wantCounts(t, *auditLastHour(t, f), audit.Counts{Rows: 2, Found: 2})
}
