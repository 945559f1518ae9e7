package tables

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"walrelay/postgres/table"
	"walrelay/test/integration/fixture"
)

const (
	oldRowCount = table.UnsortedSample + 2000
	oldRowKeys  = 50
)

// newOldRows returns an outbox after "migrate mark" whose rows have only system columns for their order. The payload
// numbers them, and the first 100 have the aggregate type Late.
func newOldRows(t *testing.T, settings ...fixture.Option) *fixture.Fixture {
	t.Helper()
	f := fixture.New(t, append(settings, fixture.Bare(), fixture.Superuser(), fixture.Set("RELAY_EXISTING_ROWS", "publish"),
		fixture.Set("OUTBOX_COLUMN_EVENT_ID", "id"), fixture.Set("POLLING_BATCH_ROWS", "250"), fixture.Set("ROUTER_TOPIC", "{service}.{aggregate}"))...)
	f.DB.Exec(t, fmt.Sprintf(`CREATE TABLE outbox (id uuid PRIMARY KEY, aggregate_type text, aggregate_id text, event_type text, payload jsonb);
		INSERT INTO outbox SELECT gen_random_uuid(), CASE WHEN n <= 100 THEN 'Late' ELSE 'Order' END, n %% %d, 'created', to_jsonb(n)
		FROM generate_series(1, %d) n`, oldRowKeys, oldRowCount))

	for line := range strings.Lines(f.Walrelay(t, 0, "migrate", "mark")) {
		if name, value, ok := strings.Cut(strings.TrimSpace(line), "="); ok && strings.HasPrefix(name, "OUTBOX_") {
			f.Setenv(name, value)
		}
	}
	f.Walrelay(t, 0, "migrate", "up")
	return f
}

// expectOldRows checks that each key's events are on their topic once and in order.
func expectOldRows(t *testing.T, f *fixture.Fixture, want int) {
	t.Helper()
	f.Events(t, want) // first, because waiting for the marks reads the table
	f.Settled(t)
	records := f.ReadAll(t)
	last := map[string]int{}
	for _, r := range records {
		n, _ := strconv.Atoi(string(r.Value))
		key := r.Topic + " " + string(r.Key)
		if n <= last[key] {
			t.Fatalf("%s: event %d follows event %d", key, n, last[key])
		}
		last[key] = n
	}

	if len(records) != want {
		t.Errorf("%d events were published, want %d", len(records), want)
	}
}

func TestOldRowsAreSortedOnce(t *testing.T) {
	t.Parallel()
	f := newOldRows(t)
	f.Setenv("POLLING_BATCH_ROWS", "100")
	relay := f.Binary(t)
	expectOldRows(t, f, oldRowCount)
	relay.Stop(t)

	// A backend reports its counts when it exits, at the latest. They include about twelve reads of each row by the migration
	// and the relay's start. Sorting for each batch would add 60.
	ctx := fixture.Within(t, fixture.Limit)
	f.DB.Eventually(ctx, t, "t", fmt.Sprintf("SELECT n_tup_upd >= %d FROM pg_stat_user_tables WHERE relname = 'outbox'", oldRowCount))
	reads, _ := strconv.Atoi(f.DB.Text(t, "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables WHERE relname = 'outbox'"))
	if reads > 24*oldRowCount {
		t.Errorf("%d rows were read to publish %d", reads, oldRowCount)
	}
}

// The locked row keeps the first relay from marking its key's rows, which are on Kafka when it is killed.
func TestOldRowsArePublishedExactlyOnce(t *testing.T) {
	t.Parallel()
	f := newOldRows(t, fixture.Set("RELAY_DELIVERY", "exactly-once"))
	locker := f.DB.Connect(t)
	if _, err := locker.Exec(t.Context(), "BEGIN; SELECT FROM outbox WHERE payload = '200' FOR UPDATE"); err != nil {
		t.Fatal(err)
	}

	relay := f.Binary(t)
	f.Events(t, 500)
	relay.Kill(t)
	fixture.Contains(t, relay.Log(), "sorting the rows that predate the order column")
	if _, err := locker.Exec(t.Context(), "ROLLBACK"); err != nil {
		t.Fatal(err)
	}

	f.Binary(t)
	expectOldRows(t, f, oldRowCount)
}

// The rows of a missing topic stay in the window, and a locked row stays pending after it is published.
func TestOldRowsThatStayPending(t *testing.T) {
	t.Parallel()
	f := newOldRows(t, fixture.Set("RELAY_MODE", "polling"), fixture.Set("KAFKA_TOPIC_CREATE", "false"))
	f.Kafka.CreateTopic(t, f.Service+".order", 1)

	conn := f.DB.Connect(t)
	exec := func(sql string) {
		if _, err := conn.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	exec("BEGIN; SELECT FROM outbox WHERE payload = '200' FOR UPDATE")

	f.Binary(t)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0",
		"SELECT count(*) FROM outbox WHERE published_at IS NULL AND aggregate_type = 'Order' AND aggregate_id <> '0'")
	exec("ROLLBACK")
	f.Kafka.CreateTopic(t, f.Service+".late", 1)
	expectOldRows(t, f, oldRowCount)
}

func TestOldRowsWithoutTemporaryFiles(t *testing.T) {
	t.Parallel()
	f := newOldRows(t, fixture.Set("RELAY_MODE", "polling"))
	f.Setenv("POLLING_BATCH_ROWS", "1000")
	f.DB.Exec(t, fmt.Sprintf("ALTER DATABASE %[1]s SET temp_file_limit = 0; ALTER DATABASE %[1]s SET work_mem = '512kB'", f.DB.Name))

	relay := f.Binary(t)
	expectOldRows(t, f, oldRowCount)
	fixture.Contains(t, relay.Log(), "cannot sort the rows that predate the order column")
}
