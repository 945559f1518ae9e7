package slot

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"walrelay/postgres"
	"walrelay/test/integration/fixture"
)

// routeToChild stores new rows in an inheritance child, as TimescaleDB and trigger-based pg_partman do.
const routeToChild = `CREATE TABLE outbox_2026 () INHERITS (outbox);
CREATE FUNCTION route() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO outbox_2026 SELECT new.*; RETURN NULL; END';
CREATE TRIGGER route BEFORE INSERT ON outbox FOR EACH ROW EXECUTE FUNCTION route();`

const insertOrder = "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '1', 'created', '{}');"

func wantChildRefusal(t *testing.T, err error) {
	t.Helper()
	if mode, ok := errors.AsType[*postgres.ModeError](err); !ok || mode.Cause != "child_table" || !strings.Contains(mode.Reason, "public.outbox_2026") {
		t.Fatalf("the relay exited with %v, want a refusal of the child table", err)
	}
}

func TestChildTableIsRefused(t *testing.T) {
	t.Parallel()
	for name, setup := range map[string]string{
		"inheritance": routeToChild,
		"foreign partition": `ALTER TABLE outbox RENAME TO former; CREATE TABLE outbox (LIKE former) PARTITION BY RANGE (id);
			CREATE TABLE outbox_all PARTITION OF outbox DEFAULT PARTITION BY RANGE (id);
			CREATE FOREIGN DATA WRAPPER unused; CREATE SERVER nowhere FOREIGN DATA WRAPPER unused;
			CREATE FOREIGN TABLE outbox_2026 PARTITION OF outbox_all FOR VALUES FROM (0) TO (100) SERVER nowhere`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_AFTER_PUBLISH", "keep"))
			f.DB.Exec(t, setup)
			migrate := fixture.Command(t, f.Environ(), "migrate", "up")
			if migrate.Code(t) == 0 {
				t.Error("migrate up accepted the table")
			}
			fixture.Contains(t, migrate.Log(), "child table public.outbox_2026")

			findings := f.Doctor(t)
			if !slices.ContainsFunc(findings, func(f fixture.Finding) bool {
				return f.Check == "table" && f.Status == "fail" && strings.Contains(f.Text, "child table public.outbox_2026")
			}) {
				t.Errorf("doctor did not fail because of the child table: %v", findings)
			}
			wantChildRefusal(t, f.Relay(t).Wait(t))
		})
	}
}

// The stream may have passed rows of a new child before the relay notices it, so it reports a gap.
// The documented fix then publishes those rows.
func TestChildTableAppearsWhileStreaming(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_AFTER_PUBLISH", "keep"))
	f.UseRelayRole(t)
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")

	before := f.DB.Text(t, "SELECT pg_current_wal_lsn()")
	f.DB.Exec(t, routeToChild+insertOrder)
	wantChildRefusal(t, r.Wait(t))
	gap := r.Status().Gap
	if gap == nil || gap.Recovery != "incomplete" || f.DB.Text(t, "SELECT '"+gap.From+"'::pg_lsn <= '"+before+"'") != "t" {
		t.Fatalf("the gap is %+v, want an incomplete one from %s or earlier", gap, before)
	}

	f.DB.Exec(t, `DROP TRIGGER route ON outbox; ALTER TABLE outbox_2026 NO INHERIT outbox;
		INSERT INTO outbox OVERRIDING SYSTEM VALUE SELECT * FROM outbox_2026 ORDER BY id`)
	f.Relay(t).Ready(t)
	f.Verify(t, f.Rows(t))
}

func TestChildTableIsPolled(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"auto", "polling"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := auto(t, fixture.Set("RELAY_MODE", mode), fixture.Set("RELAY_SWEEP_INTERVAL", "0s"))
			r := f.Relay(t).Ready(t)
			if mode == "auto" {
				awaitMode(t, r, "wal")
			}

			f.DB.Exec(t, routeToChild+insertOrder)
			f.Settled(t)
			awaitMode(t, r, "polling")
			r.Stop(t)

			f.DB.Exec(t, insertOrder)
			r = f.Relay(t).Ready(t)
			f.Settled(t)
			if mode == "auto" {
				fixture.Contains(t, r.Log(), "cause=child_table")
			} else if migrate := fixture.Command(t, f.Environ(), "migrate", "up"); migrate.Code(t) != 0 {
				t.Errorf("migrate up failed:\n%s", migrate.Log())
			}
			if v := f.Verify(t, f.Rows(t)); v.Duplicates > 0 {
				t.Errorf("%d events were published twice", v.Duplicates)
			}
		})
	}
}
