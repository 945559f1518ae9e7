package platforms

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// The steps of docs/deploy/kafka.md send each event to one cluster, and a replay gives the new one the earlier events in their order.
func TestMoveToAnotherKafkaCluster(t *testing.T) {
	t.Parallel()
	next := harness.OwnKafka(t, harness.OtherCluster())
	for _, delivery := range []string{"at-least-once", "exactly-once"} {
		t.Run(delivery, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_DELIVERY", delivery))
			insert := func(n int) {
				f.DB.Exec(t, fmt.Sprintf("INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '1', 'created', '%d')", n))
			}

			r := f.Relay(t).Ready(t)
			insert(1)
			insert(2)
			topic := f.Events(t, 2)[0].Topic
			r.Stop(t)
			insert(3) // the writers keep running

			// Behind the same host name, another cluster would count as a replacement, and need no command.
			f.Setenv("KAFKA_BROKERS", strings.Replace(next.Brokers(), "127.0.0.1", "localhost", 1))
			if report := f.Walrelay(t, 1, "doctor"); !strings.Contains(report, "walrelay accept") {
				t.Errorf("doctor does not name the step for another cluster:\n%s", report)
			}
			f.Walrelay(t, 0, "replay", "--all")
			f.Walrelay(t, 0, "accept", "--yes")
			r = f.Relay(t).Ready(t)
			insert(4)
			records, err := next.Consume(t, topic).Events(fixture.Within(t, fixture.Limit), 4)
			if err != nil {
				t.Fatal(err)
			}
			r.Stop(t)
			f.Walrelay(t, 0, "audit")

			var values string
			for _, record := range records {
				values += string(record.Value)
			}
			if old := len(f.ReadAll(t)); values != "1234" || old != 2 {
				t.Errorf("the new cluster has the events %s, and the old one %d records; want 1234 and 2", values, old)
			}
		})
	}
}
