package delivery

import (
	"context"
	"crypto/rand"
	"errors"
	"net"
	"strings"
	"testing"

	"github.com/jackc/pglogrepl"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/relay"
	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// order is an event of that key.
func order(key string) oracle.Event {
	return oracle.Event{AggregateType: "Order", AggregateID: key, EventType: "OrderPlaced", Payload: `{"key": "` + key + `"}`}
}

func newEventID() (id outbox.EventID) {
	rand.Read(id[:]) // never fails
	return id
}

// insertRow takes an event id and a key.
const insertRow = `INSERT INTO outbox (event_id, aggregate_type, aggregate_id, event_type, payload) VALUES ($1, 'Order', $2, 'OrderPlaced', '{}')`

// confirmed returns the slot's confirmed_flush_lsn.
func confirmed(t *testing.T, f *fixture.Fixture) pglogrepl.LSN {
	t.Helper()
	return position(t, f.DB.Text(t, "SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = '"+f.Slot+"'"))
}

func position(t *testing.T, text string) pglogrepl.LSN {
	t.Helper()
	lsn, err := pglogrepl.ParseLSN(text)
	if err != nil {
		t.Fatal(err)
	}
	return lsn
}

// awaitFeedback waits for two standby status updates, so that any pending confirmation has arrived.
func awaitFeedback(t *testing.T, f *fixture.Fixture) {
	t.Helper()
	sql := "SELECT (SELECT reply_time FROM pg_stat_replication JOIN pg_replication_slots ON pid = active_pid WHERE slot_name = '" + f.Slot + "')"
	for range 2 {
		before := f.DB.Text(t, sql)
		fixture.Await(t, "another status", func() bool {
			now := f.DB.Text(t, sql)
			return now != "" && now != before
		})
	}
}

// confirmedAll waits until every row is marked and the slot has confirmed that.
func confirmedAll(t *testing.T, f *fixture.Fixture) {
	t.Helper()
	f.Settled(t)
	awaitFeedback(t, f)
}

// unmarkable makes all rows appear locked until the returned function is called. It uses a trigger,
// since an open transaction would block slot creation in other tests.
func unmarkable(t *testing.T, f *fixture.Fixture) (markable func()) {
	t.Helper()
	f.DB.Exec(t, `CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE lock_not_available; END';
		CREATE TRIGGER refuse BEFORE UPDATE ON outbox FOR EACH ROW EXECUTE FUNCTION refuse()`)
	return func() {
		t.Helper()
		f.DB.Exec(t, "DROP TRIGGER refuse ON outbox")
	}
}

// through sends a relay's connections to PostgreSQL through the proxy.
func through(p *harness.Proxy, f *fixture.Fixture) fixture.Change {
	target := strings.TrimPrefix(f.DB.Server.URL("postgres"), "postgres://postgres@")
	target, _, _ = strings.Cut(target, "/")
	p.To(target)
	return func(o *relay.Options) {
		o.Dial = func(ctx context.Context, network, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, network, p.Addr())
		}
	}
}

// as connects a relay as another role.
func as(role string) fixture.Change {
	return func(o *relay.Options) { o.Database = harness.SecureURL(o.Database, role) }
}

// refusal asserts that err is a ModeError that contains the words.
func refusal(t *testing.T, err error, words ...string) *postgres.ModeError {
	t.Helper()
	var mode *postgres.ModeError
	if !errors.As(err, &mode) {
		t.Fatalf("the relay exited with %v, want a ModeError", err)
	}
	fixture.Contains(t, err.Error(), words...)
	return mode
}
