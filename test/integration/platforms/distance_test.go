package platforms

import (
	"fmt"
	"net/url"
	"testing"
	"time"

	"walrelay/test/harness"
	"walrelay/test/harness/delay"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// While a batch is being marked on a distant server, another connection stores the progress, so the
// stream publishes more than its window of rows.
func TestDistantServerStreamsDuringABatch(t *testing.T) {
	harness.Only(t, harness.Long)
	t.Parallel()
	const rows = 40_000
	f := distantFixture(t)
	r := f.Relay(t).Ready(t)
	r.Await(t, "msg=streaming")

	// Marking the first row waits for stage 1, so that the next batch is full at any speed. All later
	// batches wait for stage 2.
	f.DB.Exec(t, `CREATE SEQUENCE stage MINVALUE 0 START 0;
		CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
		  WHILE (SELECT last_value FROM stage) < (SELECT least(count(*), 2) FROM changed) LOOP PERFORM pg_sleep(0.05); END LOOP; RETURN NULL; END$$;
		CREATE TRIGGER hold AFTER UPDATE ON outbox REFERENCING NEW TABLE AS changed EXECUTE FUNCTION hold()`)

	const insert = "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) SELECT 'Order', n %% 100, 'created' FROM generate_series(1, %d) n"
	f.DB.Exec(t, fmt.Sprintf(insert, 1))
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t,
		"1", "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'")

	f.DB.Exec(t, fmt.Sprintf(insert, rows-1))
	fixture.Await(t, "a full batch is acknowledged", func() bool { return r.Status().Unsettled > 10_000 })
	f.DB.Exec(t, "SELECT setval('stage', 1)")
	fixture.Await(t, "all rows are acknowledged", func() bool { return r.Status().Unsettled >= rows-1 })

	f.DB.Exec(t, "SELECT setval('stage', 2)")
	f.Settled(t)
	r.Stop(t)
	if v := f.Verify(t, f.Rows(t)); v.Duplicates > 0 || r.Reconnects(t) > 0 {
		t.Errorf("%d duplicates and %d reconnects", v.Duplicates, r.Reconnects(t))
	}
}

// A restarted relay ignores the position of a dead letter that is older than the stored progress. A progress that was stored
// during the dead letter's batch would be newer, although it does not cover that row.
func TestDistantServerStoresNoProgressDuringADeadLetter(t *testing.T) {
	harness.Only(t, harness.Long)
	t.Parallel()
	f := distantFixture(t)
	f.DB.Exec(t, `CREATE TABLE observed (progress_is_newer boolean);
		CREATE FUNCTION observe() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
		  PERFORM pg_sleep(2); -- the progress is due every second
		  INSERT INTO observed SELECT updated_at > NEW.letter_held_at FROM walrelay_state WHERE shard = `+staterow.Progress+`; RETURN NULL; END$$;
		CREATE TRIGGER observe AFTER INSERT ON outbox_dead_letter FOR EACH ROW EXECUTE FUNCTION observe()`)

	r := f.Relay(t).Ready(t)
	r.Await(t, "msg=streaming")
	f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, topic)
		SELECT 'Order', n, 'created', CASE n WHEN 6000 THEN 'not a topic' END FROM generate_series(1, 12000) n`)
	f.Settled(t)
	r.Stop(t)
	if got := f.DB.Text(t, "SELECT string_agg(progress_is_newer::text, ' ') FROM observed"); got != "false" {
		t.Errorf("the progress was newer than the uncommitted dead letter: %q, want false", got)
	}
}

func distantFixture(t *testing.T) *fixture.Fixture {
	t.Helper()
	f := fixture.New(t)
	proxy, err := delay.Listen()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(proxy.Close)

	u, err := url.Parse(f.DB.URL())
	if err != nil {
		t.Fatal(err)
	}
	proxy.To(u.Host)
	proxy.SetRoundTrip(30 * time.Millisecond)
	u.Host = proxy.Addr()
	f.Setenv("DATABASE_URL", u.String())
	return f
}
