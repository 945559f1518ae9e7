package tables

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

const dropTables = "DROP TABLE walrelay_state, outbox_dead_letter, walrelay_migrations"

func TestRelayCreatesItsTables(t *testing.T) {
	inBothModes(t, func(t *testing.T, mode string) {
		o := newOutbox(t, mode, "")
		o.exec(dropTables, "DROP PUBLICATION "+o.DB.Name, insert("a", 1), poison("a", 2))
		r := o.Relay(t)
		o.expect("1")
		o.awaitDeadLetters("2")
		if strings.Contains(r.Log(), "was dropped") {
			t.Error("a first start reports dropped tables")
		}
		o.run("migrate", "up")
		o.awaitDeadLetters("2")
	})
}

func TestTablesDroppedWhileTheRelayRuns(t *testing.T) {
	inBothModes(t, func(t *testing.T, mode string) {
		o := newOutbox(t, mode, "", "RELAY_EXISTING_ROWS=skip")
		o.Setenv("DATABASE_URL", o.DB.URL()) // the superuser can create the tables again
		o.run("pause", "--topic", o.topic(), "--wait", "0")
		r := o.Relay(t).Ready(t)
		o.exec(insert("a", 1))
		o.awaitDeadLetters("1")

		o.exec(dropTables)
		r.Await(t, "the dead-letter table was dropped")
		o.exec(insert("a", 2))
		o.Settled(t)
		o.awaitDeadLetters("2") // the topic is still paused
		fixture.Contains(t, r.Log(), "rows=1", "walrelay audit", "walrelay replay --event-id")
		if n := r.Metric(t, "walrelay_tables_dropped_total"); n != 2 {
			t.Errorf("%v tables are counted as dropped, want 2", n)
		}

		o.run("resume", "--topic", o.topic())
		o.expect("2")
		o.run("replay", "--from-id", "1")
		o.expect("2 1 2")
	})
}

// Otherwise the next event that cannot be published would stop a relay whose role cannot create the table.
func TestStreamNoticesThatTheEmptyDeadLetterTableWasDropped(t *testing.T) {
	t.Parallel()
	for role, outcome := range map[string]string{"minimal": "a table that this role cannot create", "owner": "table created"} {
		t.Run(role, func(t *testing.T) {
			t.Parallel()
			o := newOutbox(t, "wal", "")
			o.UseRelayRole(t)
			if role == "owner" {
				o.Setenv("DATABASE_URL", o.DB.URL())
			}
			r := o.Relay(t).Ready(t)

			o.exec("DROP TABLE outbox_dead_letter")
			r.Await(t, outcome)
			fixture.Contains(t, r.Log(), "the dead-letter table was dropped", "run walrelay migrate up and repeat the role's grants")
			o.exec(insert("a", 1))
			o.expect("1")
			if n := r.Metric(t, "walrelay_tables_dropped_total"); n != 1 {
				t.Errorf("%v tables are counted as dropped, want 1", n)
			}

			o.Setenv("DATABASE_URL", o.DB.URL())
			o.run("migrate", "up")
			o.Grant(t)
			o.exec(poison("b", 2), insert("a", 3))
			o.expect("1 3")
			o.awaitDeadLetters("2")
		})
	}
}

// The session finds the table in the catalog, and the drop commits before the session can read it.
func TestStateDroppedWhileASessionStarts(t *testing.T) {
	inBothModes(t, func(t *testing.T, mode string) {
		o := newOutbox(t, mode, "")
		o.UseRelayRole(t)
		r := o.Relay(t).Ready(t)
		o.exec(insert("a", 1))
		o.expect("1")
		o.Settled(t)

		dropper := o.DB.Connect(t)
		if _, err := dropper.Exec(t.Context(), "BEGIN; DROP TABLE walrelay_state"); err != nil {
			t.Fatal(err)
		}

		o.exec("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '" + o.Role() + "'")
		o.await("t", "SELECT count(*) > 0 FROM pg_stat_activity WHERE datname = current_database() "+
			"AND wait_event_type = 'Lock' AND query LIKE '/* walrelay:settings-read%'")
		if _, err := dropper.Exec(t.Context(), "COMMIT"); err != nil {
			t.Fatal(err)
		}
		r.Await(t, "the state table was dropped")
	})
}

func TestDroppedStateDoesNotResumeTheRelay(t *testing.T) {
	inBothModes(t, func(t *testing.T, mode string) {
		o := newOutbox(t, mode, "")
		o.Setenv("DATABASE_URL", o.DB.URL()) // the superuser can create the table again
		o.run("pause", "--wait", "0")
		r := o.Relay(t)
		r.Await(t, "paused")

		o.exec(insert("a", 1), "DROP TABLE walrelay_state")
		r.Await(t, "table created")
		o.await("1", "SELECT count(paused_at) FROM walrelay_state WHERE NOT pause_asked")
		o.await("0", "SELECT count(published_at) FROM outbox")
		o.run("resume")
		o.expect("1")
	})
}

func TestRelayRunsWithoutTablesThatItCannotRecreate(t *testing.T) {
	inBothModes(t, func(t *testing.T, mode string) {
		o := newOutbox(t, mode, "")
		o.UseRelayRole(t)
		r := o.Relay(t).Ready(t)
		o.exec(poison("a", 1))
		o.awaitDeadLetters("1")
		if mode == "wal" {
			o.Confirmed(t)
		}

		o.exec(dropTables, insert("a", 2))
		o.expect("2")
		fixture.Contains(t, r.Log(), "the dead-letter table was dropped", "rows=1 ", "cannot create")
	})
}

func TestTablesDroppedWhileNoRelayRuns(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "polling", "", "RELAY_EXISTING_ROWS=skip")
	o.exec(dropTables, insert("a", 1))
	r := o.Relay(t)

	// With its state table dropped, the relay must not assume a first start and skip pending rows.
	fixture.Contains(t, fmt.Sprint(r.Wait(t)), "RELAY_EXISTING_ROWS=skip", "first set RELAY_EXISTING_ROWS=publish")
	fixture.Contains(t, r.Log(), "if it was dropped", "walrelay audit")
	o.await("0", "SELECT count(published_at) FROM outbox")
	o.exec("DROP TABLE outbox_dead_letter")
	fixture.Contains(t, o.run("migrate", "up"), "if this table was dropped, the events")
}

// RELAY_EXISTING_ROWS=skip is left over from the installation. Neither the relay's advice nor a
// deployment that runs migrate up may lead to a second first start, which would skip the pending rows.
func TestRecreatingTheStateDoesNotSkipRowsAgain(t *testing.T) {
	inBothModes(t, func(t *testing.T, mode string) {
		o := newOutbox(t, mode, "", "RELAY_EXISTING_ROWS=skip")
		o.Setenv("DATABASE_URL", o.DB.URL()) // the superuser needs no grant on the new tables
		o.exec(insert("a", 1), "UPDATE outbox SET published_at = now()", dropTables, insert("a", 2))
		fixture.Contains(t, fmt.Sprint(o.Relay(t).Wait(t)), "migrate up", "RELAY_EXISTING_ROWS=skip")

		for _, args := range [][]string{{"doctor"}, {"migrate", "up"}} {
			c := fixture.Command(t, o.Environ(), args...)
			if code := c.Code(t); args[0] == "migrate" && code != 1 {
				t.Fatalf("migrate up: exit code %d, want 1", code)
			}
			fixture.Contains(t, c.Log(), "RELAY_EXISTING_ROWS=publish")
		}
		o.await("0", "SELECT count(to_regclass('walrelay_state'))")

		o.Setenv("RELAY_EXISTING_ROWS", "publish")
		fixture.Contains(t, o.run("migrate", "up"), "RELAY_EXISTING_ROWS=skip") // the relays may have other settings than the command
		o.Relay(t)
		o.expect("2")
	})
}

// Neither an administrator's publication nor a former worker's marks alone suggest that a relay has run.
func TestFirstInstallationMaySkipRows(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "polling", "", "RELAY_EXISTING_ROWS=skip")
	o.exec(dropTables, insert("a", 1))
	o.run("migrate", "up")
	o.await("1", "SELECT count(to_regclass('walrelay_state'))")
	o.exec(dropTables, "DROP PUBLICATION "+o.DB.Name, "UPDATE outbox SET published_at = now()")
	o.run("migrate", "up")
	o.await("1", "SELECT count(to_regclass('walrelay_state'))")
}

func TestPrintRefusesWhatUpRefuses(t *testing.T) {
	t.Parallel()
	for _, column := range []string{"-", "id"} {
		f := fixture.New(t, fixture.Bare(), fixture.Set("OUTBOX_COLUMN_EVENT_ID", column))
		for _, command := range []string{"migrate up", "migrate print", "migrate print --all"} {
			fixture.Contains(t, f.Walrelay(t, 1, strings.Fields(command)...), "a new outbox needs an event id column: unset OUTBOX_COLUMN_EVENT_ID")
		}
	}
	newOutbox(t, "polling", serialID).run("migrate", "print") // an existing table needs none

	o := newOutbox(t, "polling", "", "RELAY_EXISTING_ROWS=skip")
	o.exec(insert("a", 1), "UPDATE outbox SET published_at = now()")
	o.run("migrate", "print")
	o.exec("DROP TABLE walrelay_state")
	for _, command := range []string{"up", "print"} {
		fixture.Contains(t, o.Walrelay(t, 1, "migrate", command), "walrelay_state seems to have been dropped")
	}
}
