package frameworks

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// service is a project's application, after its migration, with a polling relay.
type service struct {
	*project
	app   *process
	relay *fixture.Binary
}

// startService migrates the database, starts the application, and gives it only the documented privileges.
func (p *project) startService(t *testing.T) *service {
	t.Helper()
	p.run(t, p.owner, p.migrate)
	s := &service{project: p, app: p.start(t, p.service, "exec "+p.serve)}
	s.app.await(t, "service ready")
	p.DB.Exec(t, fmt.Sprintf(`GRANT INSERT, SELECT ON outbox TO %s; %s %[1]s;
		GRANT SELECT, UPDATE ON orders TO %[1]s; INSERT INTO orders VALUES ('10000042', 'new')`, p.service, consumerGrant(t)))
	p.checkTables(t)
	s.relay = p.Binary(t).Ready(t)
	return s
}

// checkTables verifies that the database has all that walrelay needs, also for streaming.
func (p *project) checkTables(t *testing.T) {
	t.Helper()
	fixture.Contains(t, p.Walrelay(t, 0, "migrate", "print"), "Nothing is missing")
	p.expect(t, "outbox", "SELECT string_agg(tablename, ' ') FROM pg_publication_tables")
	p.Walrelay(t, 0, "doctor")
}

func (s *service) request(t *testing.T, status string) {
	t.Helper()
	if _, err := fmt.Fprintln(s.app.input, "10000042", status); err != nil {
		t.Fatal(err)
	}
}

// race cancels and ships an order concurrently, and returns its final status and that of the last record.
//
// The cancellation is held after its INSERT, until the shipment has committed or waits for the order's lock. Both
// commit between two polls of the relay, which therefore publishes them in the order of their row ids.
func (s *service) race(t *testing.T) (final, published string) {
	t.Helper()
	s.request(t, "paid")
	s.app.await(t, "committed paid")
	s.Settled(t)

	s.DB.Exec(t, `CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
		CREATE TRIGGER hold AFTER INSERT ON outbox FOR EACH ROW WHEN (new.payload->>'status' = 'cancelled') EXECUTE FUNCTION hold()`)
	gate := s.DB.Connect(t)
	if _, err := gate.Exec(t.Context(), "SELECT pg_advisory_lock(1)"); err != nil {
		t.Fatal(err)
	}

	waiting := func() string {
		return s.DB.Text(t, "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND usename = '"+s.service+"'")
	}

	s.request(t, "cancelled")
	fixture.Await(t, "the cancellation is held", func() bool { return waiting() == "1" })
	s.relay.Pause(t)
	s.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND usename = '"+s.Role()+"'")

	s.request(t, "shipped")
	fixture.Await(t, "the shipment commits or waits", func() bool { return waiting() == "2" || strings.Contains(s.app.log.String(), "committed shipped") })
	if err := gate.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	s.app.await(t, "committed cancelled")
	s.app.await(t, "committed shipped")
	s.relay.Continue(t)

	last := s.Events(t, 3)[2]
	var payload struct{ Status string }
	if err := json.Unmarshal(last.Value, &payload); err != nil {
		t.Fatalf("the value is %s: %v", last.Value, err)
	}

	eventType, _ := harness.HeaderOf(last, "event_type")
	if last.Topic != s.Service+".order" || string(last.Key) != "10000042" || eventType != "OrderStatusChanged" {
		t.Errorf("the record has the topic %s, the key %q and the type %q", last.Topic, last.Key, eventType)
	}
	return s.DB.Text(t, "SELECT status FROM orders"), payload.Status
}

func (s *service) checkOrder(t *testing.T) {
	t.Helper()
	if final, published := s.race(t); final != "shipped" || published != final {
		t.Fatalf("the order is %s and its last record says %s, want shipped for both", final, published)
	}
}

// checkLockIsNeeded removes the argument that takes the lock from the recipe, and expects the race to end on the wrong record.
func checkLockIsNeeded(t *testing.T, s stack, lock string) {
	t.Helper()
	if final, published := newProject(t, s.with(edit{lock, ""})).startService(t).race(t); final != "cancelled" || published != "shipped" {
		t.Errorf("the order is %s and its last record says %s, want cancelled and shipped", final, published)
	}
}

// checkSelectIsNeeded shows why the page asks for more than the guide's INSERT privilege.
func (s *service) checkSelectIsNeeded(t *testing.T) {
	t.Helper()
	s.DB.Exec(t, "REVOKE SELECT ON outbox FROM "+s.service)
	s.request(t, "refused")
	s.app.await(t, "permission denied for table outbox")
}

// checkMigrationAfterWalrelay runs the tool's migration in a database in which walrelay has created the outbox.
func checkMigrationAfterWalrelay(t *testing.T, s stack) {
	t.Helper()
	p := newProject(t, s)
	p.migrateUp(t)
	p.run(t, p.owner, p.migrate)
	p.checkTables(t)
	p.expect(t, "1 0 0", "SELECT concat_ws(' ', count(*), (SELECT count(*) FROM orders), (SELECT count(*) FROM inbox)) FROM outbox")
}

// migrateUp leaves the database as the first page of the guide does, with one event.
func (p *project) migrateUp(t *testing.T) {
	t.Helper()
	p.run(t, p.owner, "DATABASE_URL=$ADMIN walrelay migrate up")
	p.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '41', 'OrderCreated', '{}')")
}

// handled lists the statuses that a consumer has recorded.
const handled = "SELECT string_agg(order_id || ' ' || status, ', ' ORDER BY id) FROM handled"

// failConsumer lets the consumer write to its table, but makes its first attempts fail after their claims.
func (s *service) failConsumer(t *testing.T, attempts int) {
	t.Helper()
	s.DB.Exec(t, fmt.Sprintf(`CREATE SEQUENCE attempts; GRANT ALL ON handled, handled_id_seq, attempts TO %s;
		ALTER TABLE handled ADD CONSTRAINT outage CHECK (nextval('attempts') > %d)`, s.service, attempts))
}

// checkConsumer follows checkOrder. It sends the records again, then one of an unknown type and a new one.
func (s *service) checkConsumer(t *testing.T) {
	t.Helper()
	client := s.Kafka.Client(t)
	for _, r := range s.Events(t, 3) {
		if err := client.ProduceSync(t.Context(), &kgo.Record{Topic: r.Topic, Key: r.Key, Value: r.Value, Headers: r.Headers}).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}

	s.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '10000042', 'OrderNoted', '[]')")
	s.request(t, "returned")
	s.DB.Eventually(fixture.Within(t, 2*fixture.Limit), t, "1", "SELECT count(*) FROM handled WHERE status = 'returned'")
	s.expect(t, "10000042 paid, 10000042 cancelled, 10000042 shipped, 10000042 returned", handled)
}

// checkClaims passes event ids to a command that claims each of them in a transaction.
func (s *service) checkClaims(t *testing.T, command string) {
	t.Helper()
	ids := s.DB.Text(t, "SELECT concat_ws(' ', min(event_id::text), min(event_id::text), max(event_id::text)) FROM outbox")
	fixture.Contains(t, s.run(t, s.service, command+" "+ids), "new\nduplicate\nnew\n")
}
