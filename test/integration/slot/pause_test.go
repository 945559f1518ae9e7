package slot

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// A paused relay drops its slot at the retained WAL limit and stays paused. On resume it publishes
// the backlog from the table.
func TestPausedUntilTheLimit(t *testing.T) {
	t.Parallel()
	s := harness.Fresh(t, harness.NoSync())
	f := auto(t, fixture.On(s), fixture.Set("REPLICATION_MAX_RETAINED_WAL", "64MiB"))
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")

	w := f.Writer(t)
	fixture.Commit(t, w, fixture.Order("a"))
	f.Settled(t)

	operator := func(command string) {
		t.Helper()
		if c := fixture.Command(t, f.Environ(), command); c.Code(t) != 0 {
			t.Fatalf("walrelay %s: %s", command, c.Log())
		}
	}

	operator("pause")
	fixture.Commit(t, w, fixture.Order("a"))
	fixture.Commit(t, w, fixture.Order("a"))
	fill(t, f, 90)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM pg_replication_slots")
	fixture.Await(t, "it is paused in the other mode, too", func() bool { return r.Status().Phase == "paused" && r.Status().Mode == "polling" })
	if n := f.DB.Text(t, "SELECT count(*) FROM outbox WHERE published_at IS NULL"); n != "2" {
		t.Errorf("%s rows are pending, want 2", n)
	}

	operator("resume")
	f.Settled(t)
	awaitMode(t, r, "wal")

	fixture.Commit(t, w, fixture.Order("a"))
	f.Settled(t)
	r.Stop(t)
	if v := f.Verify(t, w.Committed()); v.Duplicates > 0 {
		t.Errorf("%d events were published twice", v.Duplicates)
	}
}

// Neither a paused relay nor doctor may lock pending rows: a concurrent SKIP LOCKED worker would
// publish them out of order.
func TestAnotherWorkerIsNotDisturbed(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"polling", "wal", "auto"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_MODE", mode))
			f.Setenv("ROUTER_TOPIC", "{service}.orders")

			// A sequence records even updates that are rolled back.
			f.DB.Exec(t, `CREATE SEQUENCE touched; GRANT USAGE ON touched TO PUBLIC;
				CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN IF old.published_at IS NULL THEN PERFORM nextval(''touched''); END IF; RETURN new; END';
				CREATE TRIGGER touch BEFORE UPDATE ON outbox FOR EACH ROW EXECUTE FUNCTION touch();
				INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, published_at) `+
				`SELECT 'Order', 'a', 'created', '{}', CASE WHEN n = 1 THEN now() END FROM generate_series(1, 50) n`)

			command := func(args ...string) {
				t.Helper()
				if c := fixture.Command(t, f.Environ(), args...); c.Code(t) != 0 {
					t.Fatalf("walrelay %v: %s", args, c.Log())
				}
			}

			command("pause", "--wait", "0s")
			r := f.Relay(t)
			r.Await(t, "paused")

			command("doctor")
			if touched := f.DB.Text(t, "SELECT count(*) FROM touched WHERE is_called"); touched != "0" {
				t.Error("rows that wait were locked")
			}

			resumed := f.Walrelay(t, 0, "resume")
			f.Settled(t)
			r.Stop(t)
			if strings.Contains(resumed, "warning") || strings.Contains(r.Log(), "would exit") {
				t.Errorf("an exit was predicted:\n%s%s", resumed, r.Log())
			}
		})
	}
}

func TestPausedRelayReportsWhyItWouldExit(t *testing.T) {
	t.Parallel()
	const backlog = `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload)
		SELECT 'Order', 'a', 'created', '{}' FROM generate_series(1, 10001)`

	for name, c := range map[string]struct{ settings, sql, remedy string }{
		"backlog": {"RELAY_MODE=auto", backlog, "RELAY_EXISTING_ROWS=publish"},
		"tenants": {"RELAY_MODE=polling OUTBOX_TABLES=public.outbox REPLICATION_SLOT= REPLICATION_PUBLICATION=", backlog, "RELAY_EXISTING_ROWS=publish"},
		"shards": {"RELAY_SHARDS=2 RELAY_MODE=polling RELAY_AFTER_PUBLISH=delete RELAY_EXISTING_ROWS=skip",
			"ALTER TABLE outbox DROP published_at", "add the column"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Superuser())
			for setting := range strings.FieldsSeq(c.settings) {
				name, value, _ := strings.Cut(setting, "=")
				f.Setenv(name, value)
			}

			f.DB.Exec(t, c.sql)
			f.Walrelay(t, 0, "pause", "--wait", "0s")
			b := f.Binary(t)
			fixture.Await(t, "the relay warns", func() bool { return strings.Contains(b.Log(), "would exit after resume") })
			fixture.Contains(t, b.Log(), c.remedy)
			if name == "backlog" { // the others report a status for each pipeline
				fixture.Contains(t, fmt.Sprint(b.Status(t).ToDo), "would exit after resume", c.remedy)
			}
			fixture.Contains(t, f.Walrelay(t, 0, "resume", "--wait", "0s"), "exits instead of publishing", c.remedy)
			fixture.Await(t, "it fails as predicted", func() bool { return !b.Running() || strings.Contains(b.Log(), "pipeline failed") })
		})
	}
}
