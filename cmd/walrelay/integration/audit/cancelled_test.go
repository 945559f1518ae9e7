package audit

import (
	"fmt"
	"net"
	"testing"
	"time"

	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// A stream has each row as it was inserted, so it publishes one that has been cancelled since.
func TestCancelledEventIsFoundOnKafka(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "OUTBOX_PENDING", "status=NEW", "OUTBOX_PUBLISHED", "status=SENT")
	f.DB.Exec(t, "ALTER TABLE outbox ADD status text NOT NULL DEFAULT 'NEW'")
	r := f.Relay(t).Ready(t)
	draft := insertEvent(t, f, "a", "status", "'DRAFT'")
	f.DB.Exec(t, insert(2, "n", "'{}'")+
		`UPDATE outbox SET status = 'CANCELLED' WHERE status = 'NEW'; UPDATE outbox SET payload = '{"erased": true}' WHERE aggregate_id = '2'`)
	f.Events(t, 2)
	r.Stop(t)

	var cancelled string
	for _, key := range []string{"1", "2"} {
		cancelled = f.DB.Text(t, "SELECT event_id FROM outbox WHERE aggregate_id = '"+key+"'")
		e := find(t, f, cancelled, audit.OnKafka)
		if len(e.Locations) != 1 {
			t.Errorf("key %s: got %+v, want one record", key, e)
		}
		fixture.Contains(t, fmt.Sprint(e.Notes), "does not withdraw")
	}
	fixture.Contains(t, fmt.Sprint(find(t, f, draft, audit.Excluded).Notes), "no record")

	down := harness.NewProxy(t)
	down.Refuse()
	f.Setenv("KAFKA_BROKERS", down.Addr())
	fixture.Contains(t, fmt.Sprint(find(t, f, cancelled, audit.Excluded).Notes), "Kafka could not be searched")

	hanging, err := net.Listen("tcp", "127.0.0.1:0") // the kernel accepts connections, and nothing reads them
	if err != nil {
		t.Fatal(err)
	}
	defer hanging.Close()
	f.Setenv("KAFKA_BROKERS", hanging.Addr().String())
	began := time.Now()
	fixture.Contains(t, fmt.Sprint(find(t, f, cancelled, audit.Excluded).Notes), "Kafka could not be searched")
	if waited := time.Since(began); waited >= 30*time.Second {
		t.Errorf("the answer took %v, which is the timeout of an audit that needs Kafka", waited)
	}
}
