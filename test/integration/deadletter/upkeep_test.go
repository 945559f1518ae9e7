package deadletter

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/postgres/deadletter"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// onDelete makes each DELETE on a table run a PL/pgSQL statement, and count itself in the sequence "deletes". trigger is
// the CREATE statement up to its function.
func onDelete(t *testing.T, f *fixture.Fixture, trigger, statement string) {
	t.Helper()
	f.DB.Exec(t, `CREATE SEQUENCE deletes;
		CREATE FUNCTION on_delete() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$ BEGIN
			PERFORM nextval('public.deletes'); `+statement+`; RETURN OLD; END $$;
		`+trigger+` FOR EACH ROW EXECUTE FUNCTION on_delete()`)
}

// ownServer keeps a statement that hangs from delaying the new slots of other tests.
func ownServer(t *testing.T) fixture.Option {
	t.Helper()
	return fixture.On(harness.Fresh(t, harness.NoSync()))
}

func awaitText(t *testing.T, f *fixture.Fixture, want, sql string) {
	t.Helper()
	f.DB.Eventually(fixture.Within(t, 2*fixture.Limit), t, want, sql)
}

const (
	deletesSQL = "SELECT last_value FROM deletes WHERE is_called"
	hang       = "PERFORM pg_sleep(300)"
)

// The trigger stands for a foreign key without an index. statement_timeout does not apply to a deferred one.
func TestDiscardWithASlowDelete(t *testing.T) {
	t.Parallel()
	const (
		immediate = "CREATE TRIGGER slow AFTER DELETE ON outbox"
		deferred  = "CREATE CONSTRAINT TRIGGER slow AFTER DELETE ON outbox INITIALLY DEFERRED"
	)

	for _, c := range []struct {
		name, mode, trigger string
		rows                int
		statusOnly          bool
	}{
		{name: "in the background", mode: "wal", trigger: immediate, rows: deadletter.RangeRows + 1},
		{name: "without published_at", mode: "polling", trigger: immediate, rows: 3, statusOnly: true},
		{name: "deferred", mode: "wal", trigger: deferred, rows: 3},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, ownServer(t), fixture.Superuser(), fixture.Set("RELAY_MODE", c.mode))
			remaining := "published_at = 'epoch'"
			if c.statusOnly {
				f.DB.Exec(t, "ALTER TABLE outbox DROP published_at, ADD status text DEFAULT 'new'")
				f.Setenv("OUTBOX_PENDING", "status=new")
				f.Setenv("OUTBOX_PUBLISHED", "status=sent")
				remaining = "status = 'sent'"
			}
			onDelete(t, f, c.trigger, hang)
			r := f.Relay(t).Ready(t)

			discard := func(kind string, rows int) {
				const openSQL = "SELECT count(*) FROM outbox_dead_letter WHERE letter_done_at IS NULL"
				f.DB.Exec(t, fmt.Sprintf(`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, topic)
					SELECT '%s', n, 'Created', 'not a topic' FROM generate_series(1, %d) n`, kind, rows))
				awaitText(t, f, fmt.Sprint(rows), openSQL)
				sendRequest(t, f, "discard", "true")
				awaitText(t, f, "0", openSQL)
			}

			discard("Slow", c.rows)
			commit(t, f.Writer(t), event("healthy"))
			f.Events(t, 1)
			r.Await(t, "the outbox rows of discarded dead letters remain")
			awaitText(t, f, "1", deletesSQL)
			awaitText(t, f, fmt.Sprint(c.rows), "SELECT count(*) FROM outbox WHERE aggregate_type = 'Slow' AND "+remaining)

			f.DB.Exec(t, "DROP TRIGGER slow ON outbox")
			discard("Fast", 1)
			awaitText(t, f, "0", "SELECT count(*) FROM outbox WHERE aggregate_type = 'Fast'")
		})
	}
}

func TestFailingPurgeStopsNoPublishing(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ name, mode, statement string }{
		{"error", "polling", "RAISE 'dead letters are archived'"},
		{"timeout", "wal", hang},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, ownServer(t), fixture.Set("RELAY_MODE", c.mode))
			f.Relay(t).Ready(t).Stop(t)
			f.DB.Exec(t, `INSERT INTO outbox_dead_letter (id, event_id, letter_reason, letter_done_at)
				SELECT -n, gen_random_uuid(), 'poison', now() - interval '2 days' FROM generate_series(1, 3) n`)
			onDelete(t, f, "CREATE TRIGGER archive BEFORE DELETE ON outbox_dead_letter", c.statement)

			r := f.Relay(t)
			awaitText(t, f, "t", "SELECT is_called FROM deletes")
			r.Ready(t)
			commit(t, f.Writer(t), poison("a"), event("a"))
			awaitDeadLetters(t, f, "a poison", "a behind")
			sendRequest(t, f, "discard", "letter_reason = 'poison'") // starts another session
			f.Events(t, 1)

			awaitText(t, f, "1", deletesSQL)
			if n := strings.Count(r.Log(), "completed dead letters could not be deleted"); n != 1 {
				t.Errorf("the failure is logged %d times, want once", n)
			}
		})
	}
}
