package slot

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"walrelay/postgres/table"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// retainedRows makes a table larger than one range of an incremental scan.
const retainedRows = table.RangeRows + 20_000

func insertPublished(t *testing.T, f *fixture.Fixture, rows int) {
	t.Helper()
	f.DB.Exec(t, fmt.Sprintf(`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, published_at)
		SELECT 'Order', 'old', 'created', to_jsonb(n), now() FROM generate_series(1, %d) n`, rows))
}

// While the reconciliation scan hangs on an old row, new rows are counted, published and marked.
func TestSlowScanDoesNotBlockStreaming(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.HOT(), fixture.Set("OUTBOX_PENDING", "status=NEW"),
		fixture.Set("OUTBOX_PUBLISHED", "status=SENT"), fixture.Set("RELAY_SWEEP_INTERVAL", "1s"))
	f.DB.Exec(t, "CREATE TYPE status AS ENUM ('NEW', 'SENT', 'SLOW'); ALTER TABLE outbox ADD status status DEFAULT 'SENT'")
	insertPublished(t, f, 15_000)
	f.DB.Exec(t, "ALTER TABLE outbox ALTER status SET DEFAULT 'NEW'")
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")
	r.Stop(t)
	f.DB.Exec(t, `UPDATE outbox SET status = 'SLOW' WHERE id = 2;
		CREATE FUNCTION slow(a status, b status) RETURNS boolean STABLE LANGUAGE plpgsql AS
		  $$BEGIN IF a::text = 'SLOW' THEN PERFORM pg_sleep(3600); END IF; RETURN a::text = b::text; END$$;
		CREATE OPERATOR pg_catalog.= (LEFTARG = status, RIGHTARG = status, FUNCTION = slow)`)

	b := f.Binary(t).Ready(t)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t,
		"t", "SELECT count(*) > 0 FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'")

	w := f.Writer(t)
	fixture.Commit(t, w, fixture.Order("a"))
	f.Settled(t)
	fixture.Await(t, "the pending rows are counted", func() bool { return b.Status(t).Pending != nil })
	b.Stop(t)
	f.Verify(t, w.Committed())
	if strings.Contains(b.Log(), "session ended") {
		t.Errorf("the scan ended a session:\n%s", b.Log())
	}
}

// Rows that are reset in different ranges are republished in id order.
func TestResetRowsOfHOTLayout(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"wal", "polling"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := auto(t, fixture.HOT(), fixture.Set("RELAY_MODE", mode), fixture.Set("RELAY_SWEEP_INTERVAL", "1s"))
			insertPublished(t, f, retainedRows)
			if mode == "polling" { // shortens its cycle over old ids
				f.DB.Exec(t, "DELETE FROM outbox WHERE id BETWEEN 20 AND 119000")
			}

			r := f.Relay(t).Ready(t)
			awaitMode(t, r, mode)
			fixture.Commit(t, f.Writer(t), fixture.Order("a"))
			f.Events(t, 1)

			f.DB.Exec(t, "UPDATE outbox SET published_at = NULL WHERE id IN (10, 119990)")
			var got []string
			for _, record := range f.Events(t, 3)[1:] {
				got = append(got, string(record.Value))
			}
			if want := []string{"10", "119990"}; !slices.Equal(got, want) {
				t.Errorf("republished %v, want %v", got, want)
			}
			r.Stop(t)
		})
	}
}

// An open transaction neither delays rows that are more than a range later, nor is it overtaken by
// the next event of its key after it commits.
func TestPollingHOTLayoutWithLateCommit(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.HOT(), fixture.Set("RELAY_MODE", "polling"))
	r := f.Relay(t).Ready(t)
	w := f.Writer(t)
	fixture.Commit(t, w, fixture.Order("a"))
	f.Settled(t)

	open := beginLongTx(t, f, 1)[0]
	f.DB.Exec(t, "SELECT setval('outbox_id_seq', 1000000)")
	for range 4 {
		fixture.Commit(t, w, fixture.Order("a"))
		f.Settled(t)
	}

	late := open.commit(t)
	fixture.Commit(t, w, fixture.Order("long0"))
	f.Settled(t)
	r.Stop(t)
	f.Verify(t, append(late, w.Committed()...))
}

// Neither an explicit high id nor a restarted sequence hides new rows from polling.
func TestPollingHOTLayoutFollowsTheSequence(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.HOT(), fixture.Set("RELAY_MODE", "polling"))

	// The ids are so sparse that rechecking old ranges would take many minutes.
	f.DB.Exec(t, `INSERT INTO outbox (id, aggregate_type, aggregate_id, event_type, published_at) OVERRIDING SYSTEM VALUE
		SELECT n * 10000, 'Order', 'old', 'created', now() FROM generate_series(1, 300) n`)
	r := f.Relay(t).Ready(t)

	w := f.Writer(t)
	for _, next := range []string{"2500001", "2000001"} {
		f.DB.Exec(t, "ALTER TABLE outbox ALTER id RESTART "+next)
		for range 2 {
			fixture.Commit(t, w, fixture.Order(next))
			f.Settled(t)
		}
	}
	r.Stop(t)
	f.Verify(t, w.Committed())
}

func TestHOTLayoutWithFallbackRetentionAndDoctor(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.HOT(), fixture.Set("OUTBOX_RETENTION", "1h"))
	f.Setenv("RELAY_MODE", "wal") // stays the leader, so the first retention round is not interrupted
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, published_at) VALUES ('Order', 'expired', 'created', 'epoch')")
	if !slices.ContainsFunc(f.Doctor(t), func(c fixture.Finding) bool { return c.Status == "ok" && strings.Contains(c.Text, "HOT layout") }) {
		t.Error("doctor does not recognise the layout")
	}

	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM outbox")
	r.Stop(t)
	f.Setenv("RELAY_MODE", "auto")
	r = f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")

	load := f.StartLoad(t, oracle.Load{Rows: 5, Until: 2000})
	f.Events(t, 1)
	dropSlot(t, f)
	r.Await(t, "WAL gap closed")

	committed := load.Stop()
	f.Settled(t)
	r.Stop(t)
	f.Verify(t, committed)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "t", "SELECT n_tup_hot_upd > 0 FROM pg_stat_user_tables WHERE relname = 'outbox'")
}
