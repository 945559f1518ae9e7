package delivery

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"walrelay/relay"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// insertCreatedAt inserts rows with an SQL expression as their created_at.
func insertCreatedAt(t *testing.T, f *fixture.Fixture, rows int, createdAt string) {
	t.Helper()
	f.DB.Exec(t, fmt.Sprintf("INSERT INTO %s (aggregate_type, aggregate_id, event_type, payload, created_at) "+
		"SELECT 'Order', g::text, 'created', '{}', %s FROM generate_series(1, %d) g", f.Table.SQL(), createdAt, rows))
}

// The lag of a new row starts at 0 and grows during an outage, whatever its created_at says.
func TestLagIgnoresEventTimes(t *testing.T) {
	t.Parallel()
	server := harness.Fresh(t, harness.NoSync()) // other tests force checkpoints
	for _, createdAt := range []string{"now() - interval '1 day'", "'-infinity'", "'9999-12-31'", "NULL"} {
		f := fixture.New(t, fixture.On(server), fixture.Set("RELAY_MODE", "polling"), fixture.Set("KAFKA_BROKERS", "127.0.0.1:1"))
		f.DB.Exec(t, "ALTER TABLE outbox ALTER created_at DROP NOT NULL")
		insertCreatedAt(t, f, 3, createdAt)
		r := f.Relay(t)
		observe(t, r)
		var lag float64
		fixture.Await(t, "the lag grows with created_at = "+createdAt, func() bool {
			if s := r.Status(); s.Oldest != nil {
				lag = *s.Oldest
			}
			return lag > 0
		})
		if lag > 3600 {
			t.Errorf("created_at = %s: the lag is %v s", createdAt, lag)
		}
	}
}

// Without a relay, status estimates the lag from created_at, and reads UTC in a timestamp column as such.
func TestTimestampColumnInAnotherTimeZone(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.On(harness.Fresh(t, harness.NoSync())), fixture.Superuser())
	f.DB.Exec(t, "ALTER TABLE outbox ALTER created_at TYPE timestamp; ALTER DATABASE "+f.DB.Name+" SET timezone = 'Asia/Tokyo'")
	insertCreatedAt(t, f, 1, "now() AT TIME ZONE 'UTC' - interval '10 minutes'")
	f.DB.Exec(t, "CHECKPOINT")
	s, err := relay.Admin(f.Config(t).RelayOptions()).Peek(t.Context())
	if err != nil || s.Oldest == nil || *s.Oldest < 600 || *s.Oldest > 3600 {
		t.Errorf("want a lag of 10 minutes: %+v, %v", s.Backlog, err)
	}

	inspect := fixture.Command(t, f.Environ(), "inspect", "outbox", "--json")
	if inspect.Code(t); !strings.Contains(inspect.Log(), "SET timezone = 'UTC'") {
		t.Errorf("inspect does not warn:\n%s", inspect.Log())
	}

	isWarning := func(f fixture.Finding) bool { return f.Check == "time zone" && f.Status == "warn" }
	findings := f.Doctor(t)
	at := slices.IndexFunc(findings, isWarning)
	if at < 0 {
		t.Fatalf("doctor does not warn: %+v", findings)
	}

	fix := findings[at].Fix[1].Text
	f.DB.Exec(t, fix)
	if slices.ContainsFunc(f.Doctor(t), isWarning) {
		t.Errorf("doctor still warns after %s", fix)
	}
}

func TestFirstStartWithUnsetEventTimes(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	unset := []string{"'-infinity'", "'infinity'", "'0001-01-01'", "'9999-12-31 23:59:59'"}
	for _, createdAt := range unset {
		insertCreatedAt(t, f, 1, createdAt)
	}
	if inspect := fixture.Command(t, f.Environ(), "inspect", "outbox", "--json"); inspect.Code(t) != 0 {
		t.Errorf("inspect fails:\n%s", inspect.Log())
	}
	f.Relay(t)
	f.Events(t, len(unset))
}

func TestFailedQueriesDoNotHideTheLag(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"), fixture.Set("KAFKA_BROKERS", "127.0.0.1:1"))
	insertCreatedAt(t, f, 1234, "now()")
	r := f.Relay(t)
	fixture.Await(t, "the relay polls", func() bool { return r.Status().Phase == "polling" })

	holder := f.DB.Connect(t)
	if _, err := holder.Exec(t.Context(), "BEGIN; LOCK TABLE "+f.Table.DeadLetters().SQL()); err != nil {
		t.Fatal(err)
	}

	s, err := relay.Admin(f.Config(t).RelayOptions()).Peek(t.Context())
	if err != nil || s.Pending == nil || *s.Pending != 1234 || !strings.Contains(fmt.Sprint(s.ToDo), "incomplete: count dead letters") {
		t.Errorf("with a locked dead-letter table: %+v, %v, %v", s.Backlog, s.ToDo, err)
	}
	if _, err := holder.Exec(t.Context(), "ROLLBACK"); err != nil {
		t.Fatal(err)
	}

	f.DB.Exec(t, "REVOKE EXECUTE ON FUNCTION pg_catalog.count() FROM PUBLIC") // in this database only
	metrics := observe(t, r)
	var text string
	fixture.Await(t, "the lag is reported", func() bool { text, _ = metrics(); return strings.Contains(text, "\noutbox_lag_seconds ") })
	if strings.Contains(text, "\noutbox_pending ") || strings.Contains(text, "\noutbox_set_aside{") || !strings.Contains(text, "\nwalrelay_paused 0") {
		t.Errorf("want only the counts to be absent:\n%s", text)
	}
	if s := r.Status(); s.Pending != nil || s.Oldest == nil {
		t.Errorf("the status has %+v", s.Backlog)
	}
	r.Await(t, "count pending rows in")
}

// A changed aggregate makes the count take as long as that of millions of rows.
func TestSlowCountOfBacklogSucceeds(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"))
	insertCreatedAt(t, f, 1234, "now()")
	f.DB.Exec(t, `CREATE FUNCTION slow_increment(n bigint) RETURNS bigint LANGUAGE sql AS
		'SELECT n + 1 FROM pg_sleep(CASE n WHEN 1233 THEN 2.5 ELSE 0 END)';
		UPDATE pg_aggregate SET aggtransfn = 'slow_increment'::regproc WHERE aggfnoid = 'pg_catalog.count()'::regprocedure`) // in this database only

	s, err := relay.Admin(f.Config(t).RelayOptions()).Peek(t.Context())
	if err != nil || s.Pending == nil || *s.Pending != 1234 {
		t.Errorf("the status has %+v, %v, %v", s.Backlog, s.ToDo, err)
	}
}
