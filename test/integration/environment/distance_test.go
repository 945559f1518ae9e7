package environment

import (
	"fmt"
	"net/url"
	"testing"
	"time"

	"walrelay/test/harness"
	"walrelay/test/harness/delay"
	"walrelay/test/integration/fixture"
)

// While a batch is being marked on a distant server, another connection stores the progress, so the
// stream publishes more than its window of rows.
func TestDistantServerStreamsDuringABatch(t *testing.T) {
	harness.Only(t, harness.Long)
	t.Parallel()
	const rows = 40_000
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
	r := f.Relay(t).Ready(t)
	r.Await(t, "msg=streaming")
	// A statement of an enlarged batch waits until the test advances the sequence.
	f.DB.Exec(t, `CREATE SEQUENCE released;
		CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
		  WHILE (SELECT count(*) FROM changed) >= 4000 AND NOT (SELECT is_called FROM released) LOOP PERFORM pg_sleep(0.05); END LOOP; RETURN NULL; END$$;
		CREATE TRIGGER hold AFTER UPDATE ON outbox REFERENCING NEW TABLE AS changed EXECUTE FUNCTION hold()`)
	f.DB.Exec(t, fmt.Sprintf("INSERT INTO outbox (aggregate_type, aggregate_id, event_type) SELECT 'Order', n %% 100, 'created' FROM generate_series(1, %d) n", rows))
	f.Events(t, rows)
	f.DB.Exec(t, "SELECT nextval('released')")
	f.Settled(t)
	r.Stop(t)
	if v := f.Verify(t, f.Rows(t)); v.Duplicates > 0 || r.Reconnects(t) > 0 {
		t.Errorf("%d duplicates and %d reconnects", v.Duplicates, r.Reconnects(t))
	}
}
