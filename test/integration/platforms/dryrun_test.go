package platforms

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	enginesetup "walrelay/postgres/setup"
	"walrelay/postgres/table"
	"walrelay/postgres/tablecheck"
	"walrelay/test/integration/fixture"
)

const (
	oldRowsLackTenant = "ALTER TABLE outbox ADD CONSTRAINT has_tenant CHECK (tenant IS NOT NULL) NOT VALID; "
	statusIsNeverSent = "ALTER TABLE outbox ADD CONSTRAINT known_status CHECK (status IN ('NEW', 'DONE')); "
	publishedRow      = "INSERT INTO outbox (status, tenant) VALUES ('DONE', 'north'); "
	pendingRow        = "INSERT INTO outbox (tenant) VALUES ('north'); "
)

// guardSQL creates a trigger that runs a PL/pgSQL statement before a row that meets the condition is changed.
func guardSQL(condition, statement string) string {
	return fmt.Sprintf(`CREATE OR REPLACE FUNCTION guard() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN %s; RETURN coalesce(NEW, OLD); END $$;
		CREATE TRIGGER guard BEFORE UPDATE OR DELETE ON outbox FOR EACH ROW WHEN (%s) EXECUTE FUNCTION guard(); `, statement, condition)
}

// statusOutbox replaces the outbox with one that has a status and one published row, and then runs sql.
func statusOutbox(t *testing.T, f *fixture.Fixture, conn *pgx.Conn, id, sql string) (*table.Outbox, table.Info) {
	t.Helper()
	f.Setenv("OUTBOX_PENDING", "status=NEW")
	f.DB.Exec(t, `DROP TABLE IF EXISTS outbox, other CASCADE;
		CREATE TABLE outbox (id `+id+` PRIMARY KEY, event_id uuid NOT NULL DEFAULT gen_random_uuid(), aggregate_type text, aggregate_id text,
			event_type text, payload jsonb, created_at timestamptz NOT NULL DEFAULT now(), published_at timestamptz,
			status text NOT NULL DEFAULT 'NEW', worker text DEFAULT 'w1', tenant text);
		INSERT INTO outbox (status) VALUES ('DONE'); `+sql)

	o, err := enginesetup.Outbox(f.Config(t).Setup())
	if err != nil {
		t.Fatal(err)
	}
	info, err := tablecheck.Inspect(t.Context(), conn, o)
	if err != nil {
		t.Fatal(err)
	}
	return o, info
}

func relayConnection(t *testing.T, f *fixture.Fixture) *pgx.Conn {
	t.Helper()
	conn, err := postgres.Connect(t.Context(), f.DB.Connect(t).Config(), 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { postgres.Close(conn.PgConn()) })
	return conn
}

func TestWhichErrorsOfTheDryRunStopTheRelay(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Bare(), fixture.Set("OUTBOX_PUBLISHED", "status=SENT,worker"))
	conn := relayConnection(t, f)

	const done = "OLD.status = 'DONE'"
	for _, c := range []struct {
		name, sql string
		deletes   bool
		integer   bool   // only a table with integer ids is tested on its newest row
		want      string // a part of the error; empty if the relay goes on
	}{
		{name: "an old row fails a check", sql: oldRowsLackTenant},
		{name: "a pending row passes that check", sql: oldRowsLackTenant + pendingRow},
		{name: "a check also reads another column", sql: "ALTER TABLE outbox ADD CHECK (status <> 'SENT' OR tenant IS NOT NULL)"},
		{name: "published rows are final", sql: guardSQL(done, "RAISE 'final'") + pendingRow},
		{name: "RAISE imitates a missing privilege", sql: guardSQL(done, "RAISE insufficient_privilege")},
		{name: "RAISE has a code of its own", sql: guardSQL(done, "RAISE SQLSTATE 'U0001'")},
		{name: "a trigger expects only pending rows", sql: guardSQL("true", "CASE OLD.status WHEN 'NEW' THEN NULL; END CASE")},
		{name: "a trigger violates the check of another table",
			sql: "CREATE TABLE other (status text CHECK (status = 'NEW')); " + guardSQL("true", "INSERT INTO other VALUES (OLD.status)")},
		{name: "an old row is referenced", deletes: true,
			sql: "CREATE TABLE other AS SELECT id FROM outbox; ALTER TABLE other ADD FOREIGN KEY (id) REFERENCES outbox"},

		{name: "a pending row fails a check", sql: "INSERT INTO outbox DEFAULT VALUES; " + oldRowsLackTenant, want: "has_tenant"},
		{name: "a pending row is between published ones", want: "frozen",
			sql: pendingRow + "INSERT INTO outbox (status) SELECT 'DONE' FROM generate_series(1, 1500); " + guardSQL("true", "RAISE 'frozen'")},
		{name: "the status fails its check", sql: statusIsNeverSent, want: "known_status"},
		{name: "the status fails a check that also reads another column", want: "known_status",
			sql: "ALTER TABLE outbox ADD CONSTRAINT known_status CHECK (status IN ('NEW', 'DONE') OR status = 'FAILED' AND tenant IS NOT NULL)"},
		{name: "such a check has a case for each status", want: "known_status",
			sql: "ALTER TABLE outbox ALTER status TYPE varchar(9), ADD CONSTRAINT known_status " +
				"CHECK (CASE status WHEN 'NEW' THEN published_at IS NULL WHEN 'DONE' THEN tenant IS NULL ELSE false END)"},
		{name: "the old row fails another check first", sql: oldRowsLackTenant + statusIsNeverSent + publishedRow, integer: true, want: "known_status"},
		{name: "the status fails its foreign key", want: "foreign key",
			sql: "CREATE TABLE other (name text PRIMARY KEY); INSERT INTO other VALUES ('DONE'); ALTER TABLE outbox ADD FOREIGN KEY (status) REFERENCES other"},
		{name: "a cleared column is required", sql: "ALTER TABLE outbox ALTER worker SET NOT NULL", want: "not-null"},
		{name: "the statement is rejected", want: "frozen",
			sql: guardSQL("false", "RAISE 'frozen'") + "CREATE TRIGGER whole BEFORE UPDATE ON outbox EXECUTE FUNCTION guard()"},
		{name: "no replica identity", want: "replica identity",
			sql: oldRowsLackTenant + "ALTER TABLE outbox REPLICA IDENTITY NOTHING; DROP PUBLICATION IF EXISTS other; CREATE PUBLICATION other FOR TABLE outbox"},
	} {
		for _, id := range []string{"bigserial", "uuid DEFAULT gen_random_uuid()"} {
			if c.integer && id != "bigserial" {
				continue
			}

			f.Setenv("RELAY_AFTER_PUBLISH", map[bool]string{false: "mark", true: "delete"}[c.deletes])
			o, info := statusOutbox(t, f, conn, id, c.sql)
			for role, err := range map[string]error{"leader": o.DryRunSettle(t.Context(), conn, info), "standby": o.DryRunOne(t.Context(), conn, info)} {
				_, fatal := errors.AsType[*postgres.FatalError](err)
				refused := fatal && strings.Contains(err.Error(), c.want)
				if (c.want == "" && err != nil) || (c.want != "" && !refused) {
					t.Errorf("%s, id %s, as a %s: got %v, want %q", c.name, id, role, err, c.want)
				}
			}
		}
	}
}

// A leader or another publisher works on the oldest pending rows.
func TestDryRunOfAStandbyTakesTheNewestUnlockedRow(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Bare(), fixture.Set("OUTBOX_PUBLISHED", "status=SENT"))
	conn := relayConnection(t, f)
	o, info := statusOutbox(t, f, conn, "bigserial", strings.Repeat(pendingRow, 3)+guardSQL("true", "RAISE 'tried row %', OLD.id"))

	err := pgx.BeginFunc(t.Context(), f.DB.Connect(t), func(tx pgx.Tx) error {
		if _, err := tx.Exec(t.Context(), "SELECT FROM outbox WHERE id = 4 FOR UPDATE"); err != nil {
			return err
		}
		return o.DryRunOne(t.Context(), conn, info)
	})
	if err == nil || !strings.Contains(err.Error(), "tried row 3") {
		t.Errorf("got %v, want the rejection of row 3", err)
	}
}

func TestDoctorCannotTestAPublishedRow(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	f.UseRelayRole(t)
	f.DB.Exec(t, pendingOrder+"; UPDATE outbox SET published_at = now(); "+guardSQL("OLD.published_at IS NOT NULL", "RAISE 'events are final'"))
	fixture.Contains(t, expectFinding(t, f, "triggers", "warn", "could not be tested").Text, "events are final")

	f.DB.Exec(t, pendingOrder)
	expectFinding(t, f, "triggers", "ok", "tested and rolled back")
}

// Without a pending row, the dry run cannot tell that the trigger rejects every update.
func TestFirstEventsAreSentOnceIfNoRowCanBeMarked(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"wal", "polling"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_MODE", mode))
			f.DB.Exec(t, pendingOrder+"; UPDATE outbox SET published_at = now(); "+guardSQL("true", "RAISE 'events are final'"))
			expectRefusal := func(r *fixture.Relay) {
				t.Helper()
				if err := r.Wait(t); err == nil || !strings.Contains(err.Error(), "events are final") {
					t.Fatalf("the relay exited with %v", err)
				}
			}

			first := f.Relay(t).Ready(t)
			f.DB.Exec(t, pendingOrder+";"+pendingOrder)
			expectRefusal(first)
			f.Events(t, 2)

			f.DB.Exec(t, pendingOrder)
			expectRefusal(f.Relay(t))
			f.Walrelay(t, 0, "pause", "--wait", "0s")
			expectRefusal(f.Relay(t))
			if n := len(f.ReadAll(t)); n != 2 {
				t.Errorf("Kafka has %d records, want the first 2 events", n)
			}
		})
	}
}

func TestStandbyWithAStatusThatFailsItsCheckIsNotReady(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("OUTBOX_PENDING", "status=NEW"), fixture.Set("OUTBOX_PUBLISHED", "status=DONE"))
	f.DB.Exec(t, "ALTER TABLE outbox ADD status text NOT NULL DEFAULT 'NEW'; "+statusIsNeverSent)
	f.Relay(t).Ready(t)
	f.DB.Exec(t, pendingOrder)
	fixture.Await(t, "the event is marked", func() bool { return open(t, f) == "0" })

	f.Setenv("OUTBOX_PUBLISHED", "status=SENT")
	standby := f.Relay(t)
	standby.Await(t, "this standby cannot take over")
	if err := standby.Relay.Ready(); err == nil || !strings.Contains(err.Error(), "known_status") {
		t.Errorf("readiness: %v", err)
	}
}
