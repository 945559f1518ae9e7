package slot

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/test/harness"
	"walrelay/test/harness/logcheck"
	"walrelay/test/integration/fixture"
)

// These tests run on minor releases of PostgreSQL that have a known bug.

func minorRelease(t *testing.T, version string, opts ...harness.Option) *harness.Server {
	t.Helper()
	harness.Only(t, harness.Long)
	t.Parallel()
	return harness.Fresh(t, append(opts, harness.Release(version), harness.NoSync())...)
}

func keeping(t *testing.T, server *harness.Server) *fixture.Fixture {
	t.Helper()
	return auto(t, fixture.On(server), fixture.Set("RELAY_MODE", "wal"), fixture.Set("RELAY_AFTER_PUBLISH", "keep"))
}

func mustExec(t *testing.T, conn *pgx.Conn, sql string) {
	t.Helper()
	if _, err := conn.Exec(t.Context(), sql); err != nil {
		t.Fatal(err)
	}
}

// doctorsFix returns the steps that doctor prints for a problem, and the last statement among them.
func doctorsFix(t *testing.T, f *fixture.Fixture, problem string) (steps, statement string) {
	t.Helper()
	for _, finding := range f.Doctor(t) {
		if !strings.Contains(finding.Text, problem) {
			continue
		}

		for _, step := range finding.Fix {
			steps += step.Text + "\n"
			if step.How == "sql" {
				statement = step.Text
			}
		}
		return steps, statement
	}

	t.Fatalf("doctor does not report %q", problem)
	return "", ""
}

func TestTableIsAddedWhileAWriterIsOpen(t *testing.T) {
	f := keeping(t, minorRelease(t, "16.8"))
	r := streaming(t, f)
	f.AwaitHorizon(t, "SELECT 0")
	stop(t, f, r)

	alterPublication(t, f, "ALTER PUBLICATION {p} DROP TABLE outbox")
	steps, statement := doctorsFix(t, f, "does not include")
	writer := f.DB.Connect(t)
	mustExec(t, writer, "BEGIN; "+insert(1))

	operator := f.DB.Connect(t)
	_, err := operator.Exec(t.Context(), statement)
	mustExec(t, writer, "COMMIT")
	if postgres.IsLockTimeout(err) {
		fixture.Contains(t, steps, "lock timeout")
		mustExec(t, operator, "ROLLBACK; "+statement)
	} else if err != nil {
		t.Fatal(err)
	}

	f.Walrelay(t, 0, "slot", "recover", "--yes")
	streaming(t, f)
	f.DB.Exec(t, insert(2))
	expect(t, f, "1 2")
}

const recreateOutbox = "ALTER TABLE outbox RENAME TO old; CREATE TABLE outbox (LIKE old INCLUDING ALL); DROP TABLE old"

// Each run of the migration that finds the publication empty adds the table to it.
func TestRecreatedTableIsAddedWhileAWriterIsOpen(t *testing.T) {
	f := keeping(t, minorRelease(t, "16.8"))
	f.DB.Exec(t, recreateOutbox)
	writer := f.DB.Connect(t)
	mustExec(t, writer, "BEGIN; "+insert(1))
	fixture.Contains(t, f.Walrelay(t, 1, "migrate", "up"), "repeat the command after a lock timeout")

	mustExec(t, writer, "COMMIT")
	fixture.Contains(t, f.Walrelay(t, 0, "migrate", "up"), "adds the table again")
}

func TestRecreatedTableOfAnotherOwnerIsExplained(t *testing.T) {
	f := keeping(t, minorRelease(t, "16.8"))
	f.DB.Exec(t, recreateOutbox)
	f.DB.Exec(t, "CREATE ROLE migrator LOGIN; ALTER TABLE walrelay_migrations OWNER TO migrator; GRANT SELECT ON outbox TO migrator")

	up := fixture.Command(t, append(f.Environ(), "DATABASE_URL="+strings.Replace(f.DB.URL(), "postgres@", "migrator@", 1)), "migrate", "up")
	if code := up.Code(t); code != 1 {
		t.Errorf("migrate up exited with %d, want 1", code)
	}
	fixture.Contains(t, up.Log(), "ownership of the table", "migrate print")
}

// The relay may be stopped for good, so the upgrade is not the only way out.
func TestSlotOverItsLimitOnAReleaseWithTheMemoryBug(t *testing.T) {
	f := auto(t, fixture.On(minorRelease(t, "16.9")), fixture.Set("REPLICATION_MAX_RETAINED_WAL", "64MiB"))
	f.Walrelay(t, 0, "slot", "create", "--yes")
	for range 6 { // 16 MiB segments
		f.DB.Text(t, "SELECT pg_logical_emit_message(false, 'test', ''); SELECT pg_switch_wal()")
	}

	steps, _ := doctorsFix(t, f, "REPLICATION_MAX_RETAINED_WAL")
	fixture.Contains(t, steps, "upgrade to PostgreSQL 16.", "as a last resort, walrelay slot drop")
}

// No lock on the outbox protects a change of the options, so the advice must lead out in another way.
func TestAdviceForAChangeOfTheOptions(t *testing.T) {
	f := keeping(t, minorRelease(t, "16.8"))
	r := streaming(t, f)

	alterPublication(t, f, "ALTER PUBLICATION {p} SET (publish = 'insert, truncate')")
	r.Await(t, "publication was redefined")
	fixture.Contains(t, r.Log(), "restart the relay", "upgrade to PostgreSQL 16.")
	logcheck.Absent(t, r.Log(), "none after a single ALTER PUBLICATION") // that remedy says that nothing needs doing
	stop(t, f, r)

	alterPublication(t, f, "ALTER PUBLICATION {p} SET (publish = 'truncate')")
	steps, _ := doctorsFix(t, f, "does not publish inserts")
	fixture.Contains(t, steps, "stop all writers of the database", "upgrade to PostgreSQL 16.")
}

// The new slot would lack the first rows of a transaction that commits after the command has succeeded.
func TestSlotCreateWaitsForOpenWriters(t *testing.T) {
	server := minorRelease(t, "15.7")
	streaming(t, keeping(t, server)) // the bug needs the snapshots that the reader of another slot saves
	f := keeping(t, server)
	writer := f.DB.Connect(t)

	for range 8 { // it is a race, which the new slot loses about every second time
		mustExec(t, writer, "BEGIN; "+insert(1))
		create := fixture.Command(t, f.Environ(), "slot", "create", "--yes")
		fixture.Await(t, "the command waits", func() bool {
			return !create.Running() || f.DB.Text(t, `SELECT count(*) > 0 FROM pg_stat_activity WHERE datname = current_database()
				AND (wait_event = 'transactionid' OR query LIKE '/* walrelay:running */%')`) == "t"
		})
		if !create.Running() {
			t.Fatalf("the command has ended before the transaction:\n%s", create.Log())
		}

		mustExec(t, writer, "COMMIT")
		if create.Code(t) != 0 {
			t.Fatal(create.Log())
		}
		f.DB.Exec(t, "SELECT pg_drop_replication_slot('"+f.Slot+"')")
	}
}

// If the command gave up, it would leave a slot that may be incomplete, and that a second run refuses.
func TestSlotCreateOutwaitsALongTransaction(t *testing.T) {
	f := keeping(t, minorRelease(t, "15.7"))
	begin := func() *pgx.Conn {
		conn := f.DB.Connect(t)
		mustExec(t, conn, "BEGIN; SELECT pg_current_xact_id()")
		return conn
	}

	// PostgreSQL waits for two generations of transactions, and leaves the third open.
	open := begin()
	create := fixture.Command(t, f.Environ(), "slot", "create", "--yes")
	for range 2 {
		f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1",
			fmt.Sprintf("SELECT count(*) FROM pg_stat_activity WHERE %d = ANY (pg_blocking_pids(pid))", open.PgConn().PID()))
		next := begin()
		mustExec(t, open, "COMMIT")
		open = next
	}

	fixture.Await(t, "the command names the transaction", func() bool {
		return strings.Contains(create.Log(), fmt.Sprintf("pg_terminate_backend(%d)", open.PgConn().PID()))
	})
	mustExec(t, open, "COMMIT")
	if create.Code(t) != 0 {
		t.Fatal(create.Log())
	}
}

func TestReleaseThatCannotStreamIsNamed(t *testing.T) {
	f := auto(t, fixture.On(minorRelease(t, "14.1")))
	r := f.Relay(t).Ready(t)
	f.DB.Exec(t, insert(1))
	expect(t, f, "1")
	awaitMode(t, r, "polling")

	steps, _ := doctorsFix(t, f, "streaming needs 14.2")
	for _, text := range []string{r.Log(), steps} {
		fixture.Contains(t, text, "upgrade to PostgreSQL 14.")
		logcheck.Absent(t, text, "pooler")
	}
}
