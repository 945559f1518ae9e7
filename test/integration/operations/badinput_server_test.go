package operations

import (
	"os"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// Every command that connects reports a wrong password.
func TestWrongPassword(t *testing.T) {
	t.Parallel()
	server := harness.Postgres(t, harness.Setting("max_replication_slots", "1"))
	f := newFixture(t, server, harness.Kafka(t))
	role := f.Slot + "_role"
	f.DB.Exec(t, "CREATE ROLE "+role+" LOGIN REPLICATION PASSWORD 'the right one'; GRANT SELECT, UPDATE ON outbox TO "+role)
	f.DB.Exec(t, insertRow)
	path := f.DB.Text(t, "SHOW hba_file")
	rules, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, append([]byte("host all "+role+" 127.0.0.1/32 scram-sha-256\n"), rules...), 0o600); err != nil {
		t.Fatal(err)
	}

	f.DB.Exec(t, "SELECT pg_reload_conf()")
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "{scram-sha-256}",
		"SELECT array_agg(auth_method) FROM pg_hba_file_rules WHERE '"+role+"' = ANY (user_name)")
	f.Setenv("DATABASE_URL", roleURL(t, f.DB, role))

	fixture.Contains(t, launch(t, f.Environ()).message(t, 1), `rejected authentication for user "`+role+`"`,
		"password authentication failed", "28P01", "DATABASE_URL", "pg_hba.conf")
	for _, args := range [][]string{{"migrate", "up"}, {"migrate", "status"}} {
		fixture.Contains(t, launch(t, f.Environ(), args...).message(t, 1), "password authentication failed", "DATABASE_URL", "pg_hba.conf")
	}
	remains(t, f, unmarked, 1, "none")
}

func TestWALLevel(t *testing.T) {
	t.Parallel()
	f := newFixture(t, harness.Fresh(t, harness.NoSync(), harness.Setting("wal_level", "minimal"), harness.Setting("max_wal_senders", "0")), harness.Kafka(t))
	f.DB.Exec(t, insertRow)
	fixture.Contains(t, launch(t, f.Environ()).message(t, 1), "wal_level is minimal", "ALTER SYSTEM SET wal_level = logical", "restart PostgreSQL")
	remains(t, f, unmarked, 1, "none")
}

func TestNoFreeSlot(t *testing.T) {
	t.Parallel()
	f := newFixture(t, harness.Postgres(t, harness.Setting("max_replication_slots", "1")), harness.Kafka(t))
	standby := f.Slot + "_standby"
	f.DB.Exec(t, "SELECT pg_create_physical_replication_slot('"+standby+"')")
	defer f.DB.Exec(t, "SELECT pg_drop_replication_slot('"+standby+"')")
	fixture.Contains(t, launch(t, f.Environ()).message(t, 1), "every replication slot of the server is in use", "pg_replication_slots", "max_replication_slots")
	remains(t, f, unmarked, 0, "none")
}

// The slot of another database carries none of our rows.
func TestSlotOfAnotherDatabase(t *testing.T) {
	t.Parallel()
	server := harness.Postgres(t)
	f := newFixture(t, server, harness.Kafka(t))
	f.DB.Exec(t, insertRow)
	other := server.Database(t)
	other.Exec(t, strings.ReplaceAll(createSlot, "{slot}", f.Slot))
	fixture.Contains(t, launch(t, f.Environ()).message(t, 1), `slot "`+f.Slot+`" belongs to database "`+other.Name+`", not to "`+f.DB.Name+`"`, "REPLICATION_SLOT")
	remains(t, f, unmarked, 1, "pgoutput")
}

// Rows committed while no slot existed are published from the table before streaming resumes.
func TestSlotDroppedWhileDown(t *testing.T) {
	t.Parallel()
	f := newFixture(t, harness.Postgres(t), harness.Kafka(t))
	first := launch(t, f.Environ())
	first.await(t, "slot created", 1)

	f.DB.Exec(t, insertRow)
	f.Events(t, 1)
	first.Stop(t)
	f.DB.Exec(t, "SELECT pg_drop_replication_slot('"+f.Slot+"')")
	f.DB.Exec(t, insertRow)
	second := launch(t, f.Environ())
	second.await(t, "the slot is gone: publishing pending rows from the table", 1)
	f.Events(t, 2)
	second.await(t, "handover complete", 1)

	f.DB.Exec(t, insertRow)
	f.Events(t, 3)
	second.Stop(t)
}

// PostgreSQL 13 is one version too old, for the relay and for the migration.
func TestTooOld(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.On(harness.Postgres(t, harness.Major(13))), fixture.Set("LOG_FORMAT", "text"), fixture.Bare())
	migrate := launch(t, f.Environ(), "migrate", "up")
	if code := migrate.Code(t); code != 1 {
		t.Errorf("migrate up: exit code %d, want 1", code)
	}
	fixture.Contains(t, migrate.Log(), "walrelay: PostgreSQL 13.", "too old", "14 or newer")

	f.DB.Exec(t, "CREATE TABLE outbox (id bigint PRIMARY KEY, published_at timestamptz)")
	f.DB.Exec(t, "INSERT INTO outbox VALUES (1)")
	fixture.Contains(t, launch(t, f.Environ()).message(t, 1), "does not recognize a connection parameter", "walrelay needs PostgreSQL 14 or later")
	remains(t, f, unmarked, 1, "none")
}

// A second relay for the same table waits as a standby and then takes over.
func TestTwoRelays(t *testing.T) {
	t.Parallel()
	f := newFixture(t, harness.Postgres(t), harness.Kafka(t))
	first := launch(t, f.Environ())
	first.await(t, "slot created", 1)

	second := launch(t, f.Environ())
	second.await(t, "standby: another relay holds the lock of this table", 1)
	f.DB.Exec(t, insertRow)
	f.Events(t, 1)
	first.Stop(t)
	f.DB.Exec(t, insertRow)
	f.Events(t, 2)
	second.Stop(t)
	if strings.Contains(second.Log(), "level=WARN") || strings.Contains(second.Log(), "level=ERROR") {
		t.Error("the standby logged a warning or error")
	}
}
