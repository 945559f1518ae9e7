// Package audit tests the walrelay audit command against real servers.
package audit

import (
	"encoding/json"
	"os"
	"strings"
	"testing"

	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

func TestMain(m *testing.M) { os.Exit(fixture.Run(m)) }

// run runs an audit, checks its exit code and returns the report.
func run(t *testing.T, f *fixture.Fixture, code int, args ...string) (r audit.Report) {
	t.Helper()
	b := fixture.Command(t, append(f.Environ(), "LOG_LEVEL=error"), append([]string{"audit", "--json"}, args...)...)
	if got := b.Code(t); got != code {
		t.Fatalf("audit %v exited with code %d, want %d:\n%s", args, got, code, b.Log())
	}

	text := b.Log()
	if err := json.Unmarshal([]byte(text[strings.Index(text, "{\n"):]), &r); err != nil {
		t.Fatalf("%v:\n%s", err, text)
	}
	return r
}

// published runs a relay until the load is published.
func published(t *testing.T, f *fixture.Fixture, l oracle.Load) []oracle.Committed {
	t.Helper()
	r := f.Relay(t).Ready(t)
	committed := l.Run(t.Context(), t, f.DB, f.Table)
	f.Settled(t)
	r.Stop(t)
	return committed
}

func TestFindsMissingDuplicateAndReorderedEvents(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	published(t, f, oracle.Load{Until: 2000, Rows: 10})
	if r := run(t, f, 0); r.Rows != 2000 || r.Found != 2000 || r.Missing+r.Unknown+r.Repeated+r.OutOfOrder+r.Unpublished != 0 {
		t.Fatalf("after an orderly run: %+v", r)
	}

	// Two rows are marked as published but have no record.
	f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, published_at) `+
		`SELECT 'Order', 'lost', 'OrderPlaced', '{}', now() FROM generate_series(1, 2)`)
	f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', 'waits', 'OrderPlaced', '{}')`)
	r := run(t, f, 1, "--examples", "1")
	if r.Rows != 2002 || r.Found != 2000 || r.Missing != 2 || r.Unpublished != 1 {
		t.Errorf("two are missing and one is pending: %+v", r)
	}
	if len(r.Examples.Missing) != 1 || r.Examples.Missing[0].Key != "lost" ||
		f.DB.Text(t,
			"SELECT count(*) FROM outbox WHERE aggregate_id = 'lost' AND event_id = '"+r.Examples.Missing[0].EventID+"' AND id = "+r.Examples.Missing[0].RowID) != "1" {
		t.Errorf("the example is not one of them: %+v", r.Examples.Missing)
	}

	// Replay them in reverse order.
	lost := strings.Fields(f.DB.Text(t, "SELECT string_agg(event_id::text, ' ' ORDER BY id DESC) FROM outbox WHERE aggregate_id = 'lost'"))
	for _, id := range lost {
		if b := fixture.Command(t, f.Environ(), "replay", "--event-id", id); b.Code(t) != 0 {
			t.Fatal(b.Log())
		}
	}

	r = run(t, f, 0)
	if r.Missing != 0 || r.OutOfOrder != 1 || len(r.Examples.OutOfOrder) != 1 ||
		r.Examples.OutOfOrder[0].EventID != lost[1] || r.Examples.OutOfOrder[0].After != lost[0] {
		t.Errorf("one arrived after its successor: %+v", r)
	}

	// A duplicate does not count as out of order.
	if b := fixture.Command(t, f.Environ(), "replay", "--event-id", lost[0]); b.Code(t) != 0 {
		t.Fatal(b.Log())
	}
	if r = run(t, f, 0); r.Repeated != 1 || r.Repeats != 1 || r.Replayed != 1 || r.OutOfOrder != 1 || len(r.Examples.Repeated[0].Locations) != 2 {
		t.Errorf("one came twice: %+v", r)
	}
}

// The table has UUID row ids and a status column, and the records are in Debezium format.
func TestCustomTable(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Bare(), fixture.Set("RELAY_MODE", "polling"),
		fixture.Set("ROUTER_FORMAT", "debezium"), fixture.Set("ROUTER_HEADER_CONVERTER", "json"),
		fixture.Set("ROUTER_TOPIC", "{service}.{aggregate}"), fixture.Set("OUTBOX_TABLE", "public.messages"), fixture.Set("OUTBOX_COLUMN_EVENT_ID", "-"),
		fixture.Set("OUTBOX_COLUMN_AGGREGATE_TYPE", "body.kind"), fixture.Set("OUTBOX_COLUMN_AGGREGATE_ID", "owner"), fixture.Set("OUTBOX_COLUMN_EVENT_TYPE", "-"),
		fixture.Set("OUTBOX_COLUMN_PAYLOAD", "body"), fixture.Set("OUTBOX_PENDING", "status=NEW"), fixture.Set("OUTBOX_PUBLISHED", "status=SENT"))

	f.DB.Exec(t, `CREATE TABLE messages (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), owner text, body jsonb, `+
		`status text NOT NULL DEFAULT 'NEW', created_at timestamptz NOT NULL DEFAULT clock_timestamp())`)
	f.DB.Exec(t, `INSERT INTO messages (owner, body) SELECT 'k' || n % 7, '{"kind": "Parcel"}' FROM generate_series(1, 300) n`)
	r := f.Relay(t).Ready(t)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM messages WHERE status <> 'SENT'")
	r.Stop(t)
	f.DB.Exec(t, `INSERT INTO messages (owner, body, status) VALUES ('lost', '{"kind": "Parcel"}', 'SENT'), ('draft', '{"kind": "Parcel"}', 'DRAFT')`)
	got := run(t, f, 1)
	if got.Rows != 301 || got.Found != 300 || got.Missing != 1 || got.Unpublished != 1 || got.Repeated+got.OutOfOrder != 0 {
		t.Errorf("one is missing, and one is a draft: %+v", got)
	}
	if len(got.Examples.Missing) != 1 || got.Examples.Missing[0].RowID != f.DB.Text(t, "SELECT id FROM messages WHERE owner = 'lost'") {
		t.Errorf("wrong example: %+v", got.Examples.Missing)
	}
}
