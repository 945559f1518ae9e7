package slot

import (
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// PostgreSQL 19 enables logical decoding when the first logical slot is created. Earlier versions make
// the relay poll.
func TestWALLevelReplica(t *testing.T) {
	t.Parallel()
	server := harness.Fresh(t, harness.NoSync(), harness.Setting("wal_level", "replica"))
	f := auto(t, fixture.On(server))
	r := f.Relay(t)
	if server.Major >= 19 {
		awaitMode(t, r, "wal")
	} else {
		r.Await(t, "wal_level is replica")
	}
	f.DB.Exec(t, insert(1))
	expect(t, f, "1")
}

// REPACK (CONCURRENTLY) replaces the table's storage as SET UNLOGGED does, but omits no insert from the
// stream. It must not hide an earlier SET UNLOGGED either.
func TestRepackIsNoGap(t *testing.T) {
	t.Parallel()
	server := harness.Postgres(t, harness.Major(19))
	f := auto(t, fixture.On(server), fixture.Set("RELAY_MODE", "wal"), fixture.Set("RELAY_SWEEP_INTERVAL", "0s"))
	alterPublication(t, f, "DROP PUBLICATION {p}; CREATE PUBLICATION {p} FOR ALL TABLES WITH (publish = 'insert')")
	stop(t, f, streaming(t, f))
	f.DB.Exec(t, "REPACK (CONCURRENTLY) outbox")
	r := streaming(t, f)
	expectNoGap(t, r)
	stop(t, f, r)

	f.DB.Exec(t, "ALTER TABLE outbox SET UNLOGGED;"+insert(1)+"ALTER TABLE outbox SET LOGGED")
	f.DB.Exec(t, "REPACK (CONCURRENTLY) outbox")
	r = streaming(t, f)
	expect(t, f, "1")
	expectGap(t, r, "publication", "table")
}

// The catalog lists an excluded table where it lists the included ones of other publications.
func TestOutboxInExceptClause(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.On(harness.Postgres(t, harness.Major(19))), fixture.Set("RELAY_SWEEP_INTERVAL", "0s"))
	alterPublication(t, f, "DROP PUBLICATION {p}; CREATE PUBLICATION {p} FOR ALL TABLES WITH (publish = 'insert')")
	stop(t, f, streaming(t, f))

	alterPublication(t, f, "ALTER PUBLICATION {p} SET ALL TABLES EXCEPT (TABLE outbox);"+insert(1))
	if migrate := fixture.Command(t, f.Environ(), "migrate", "up"); migrate.Code(t) != 1 || !strings.Contains(migrate.Log(), "EXCEPT clause") {
		t.Errorf("migrate up accepts a publication that omits the outbox:\n%s", migrate.Log())
	}
	r := f.Relay(t)
	awaitMode(t, r, "polling")
	expect(t, f, "1")

	alterPublication(t, f, "ALTER PUBLICATION {p} SET ALL TABLES")
	awaitMode(t, r, "wal")
	f.DB.Exec(t, insert(2))
	expect(t, f, "1 2")
}

// An EXCEPT clause that is added and removed again leaves no trace, so events that exist only in the WAL need a
// publication that names the outbox. The slot retains the events until the operator follows the advice.
func TestAllTablesIsRefusedIfOnlyTheWALHasEvents(t *testing.T) {
	t.Parallel()
	server := harness.Postgres(t, harness.Major(19))
	for after, why := range map[string]string{"keep": "RELAY_AFTER_PUBLISH is keep", "mark": "the application deletes rows"} {
		t.Run(after, func(t *testing.T) {
			t.Parallel()
			f := auto(t, fixture.On(server), fixture.Set("RELAY_MODE", "wal"), fixture.Set("RELAY_AFTER_PUBLISH", after))
			alterPublication(t, f, "DROP PUBLICATION {p}; CREATE PUBLICATION {p} FOR ALL TABLES WITH (publish = 'insert')")
			f.DB.Exec(t, "SELECT pg_create_logical_replication_slot('"+f.Slot+"', 'pgoutput')")
			f.DB.Exec(t, transient(1))
			refused := fixture.Command(t, f.Environ(), "run")
			if refused.Code(t) == 0 {
				t.Error("the relay exits without an error")
			}
			fixture.Contains(t, refused.Log(), "is FOR ALL TABLES and "+why, "BEGIN; DROP PUBLICATION")

			f.DB.Exec(t, transient(2))
			alterPublication(t, f, "BEGIN; DROP PUBLICATION {p}; CREATE PUBLICATION {p} FOR TABLE outbox WITH (publish = 'insert'); COMMIT")
			streaming(t, f)
			f.DB.Exec(t, insert(3))
			expect(t, f, "1 2 3")
		})
	}
}
