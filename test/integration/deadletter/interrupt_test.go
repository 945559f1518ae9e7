package deadletter

import (
	"os"
	"os/signal"
	"testing"

	"walrelay/test/integration/fixture"
)

func TestInterruptedCommandReportsItsRequest(t *testing.T) {
	t.Parallel()
	if signal.Ignored(os.Interrupt) { // as in a background job, whose commands would inherit that
		signal.Notify(make(chan os.Signal, 1), os.Interrupt)
	}

	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"))
	r := f.Relay(t).Ready(t)
	commit(t, f.Writer(t), poison("a"))
	awaitDeadLetters(t, f, "a poison")

	f.Walrelay(t, 0, "pause", "--topic", "orders")
	const lockSQL = "SELECT format('SELECT pg_advisory_lock(%s)', CASE objsubid WHEN 1 THEN (classid::bigint << 32 | objid::bigint)::text " +
		"ELSE classid::int || ', ' || objid::int END) FROM pg_locks JOIN pg_database d ON d.oid = database " +
		"WHERE locktype = 'advisory' AND mode = 'ExclusiveLock' AND datname = current_database()"

	lead := f.DB.Text(t, lockSQL)
	r.Stop(t)
	if _, err := f.DB.Connect(t).Exec(t.Context(), lead); err != nil { // a leader that never applies a request
		t.Fatal(err)
	}

	interrupt := func(when, want string, args ...string) {
		t.Helper()
		b := fixture.Command(t, f.Environ(), append(args, "--wait", "5m")...)
		awaitText(t, f, "t", "SELECT EXISTS (SELECT FROM "+when+")")
		b.Interrupt(t)
		if code := b.Code(t); code != -1 {
			t.Errorf("%v has exited with %d, and not by the signal", args, code)
		}
		fixture.Contains(t, b.Log(), want)
	}

	interrupt("outbox_dead_letter WHERE letter_request = 'retry'", "still in effect", "dead-letter", "retry")
	interrupt("outbox_dead_letter WHERE letter_request = 'discard'", "still in effect", "dead-letter", "discard", "--key", "a", "--yes")
	interrupt("walrelay_state WHERE pause_asked", "still in effect", "resume", "--topic", "orders")

	f.DB.Exec(t, `UPDATE outbox_dead_letter SET letter_request = NULL;
		CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(20); RETURN NULL; END $$;
		CREATE TRIGGER slow BEFORE UPDATE ON outbox_dead_letter EXECUTE FUNCTION slow()`)
	interrupt("pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'", "nothing was changed",
		"dead-letter", "discard", "--key", "a", "--yes")
	awaitText(t, f, "0", "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'")
	awaitText(t, f, "0", "SELECT count(letter_request) FROM outbox_dead_letter")
}
