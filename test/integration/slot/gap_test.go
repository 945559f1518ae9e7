package slot

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"walrelay/test/harness/logcheck"
	"walrelay/test/integration/fixture"
)

// insert returns the statement that writes event n. All events share one key.
func insert(n int) string {
	return fmt.Sprintf("INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', 'a', 'placed', '%d');", n)
}

// transient returns statements that insert and delete event n, so that its only copy is in the WAL.
func transient(n int) string {
	return insert(n) + fmt.Sprintf("DELETE FROM outbox WHERE payload = '%d';", n)
}

// expect waits for the events and compares their payloads, in Kafka's order.
func expect(t *testing.T, f *fixture.Fixture, want string) {
	t.Helper()
	var got []string
	for _, record := range f.Events(t, len(slices.Compact(strings.Fields(want)))) { // Events counts distinct events
		got = append(got, string(record.Value))
	}
	if strings.Join(got, " ") != want {
		t.Errorf("Kafka has %v, want %s", got, want)
	}
}

func streaming(t *testing.T, f *fixture.Fixture) *fixture.Relay {
	t.Helper()
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")
	return r
}

// stop stops the relay and waits for the walsender to release the slot.
func stop(t *testing.T, f *fixture.Fixture, r *fixture.Relay) {
	t.Helper()
	r.Stop(t)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM pg_replication_slots WHERE active AND database = current_database()")
}

func expectGap(t *testing.T, r *fixture.Relay, cause, recovery string) {
	t.Helper()
	if g := r.Status().Gap; g == nil || g.Cause != cause || g.Recovery != recovery {
		t.Fatalf("status has gap %+v, want cause %s and recovery %s", g, cause, recovery)
	}
	if n := r.Metric(t, "walrelay_wal_gaps_total"); n != 1 {
		t.Errorf("%v gaps were counted, want 1", n)
	}
	fixture.Contains(t, r.Log(), "WAL gap", "from_lsn=", "to_lsn=")
}

func expectNoGap(t *testing.T, r *fixture.Relay) {
	t.Helper()
	if g := r.Status().Gap; g != nil || strings.Contains(r.Log(), "slot dropped") {
		t.Errorf("the slot was dropped or a gap was reported: %+v", g)
	}
}

func TestSlotMovedBySomeoneElse(t *testing.T) {
	t.Parallel()
	for name, move := range map[string]string{
		"recreated": "SELECT pg_drop_replication_slot('%[1]s'), pg_create_logical_replication_slot('%[1]s', 'pgoutput')",
		"advanced":  "SELECT pg_replication_slot_advance('%s', pg_current_wal_lsn())",
	} {
		for _, c := range []struct{ mode, after, want, recovery string }{
			{"auto", "mark", "1 2 3 4", "table"},
			{"wal", "delete", "1 2 3 4", "table"},
			{"wal", "keep", "1 3 4", "incomplete"},
		} {
			t.Run(name+"/"+c.after, func(t *testing.T) {
				t.Parallel()
				f := auto(t, fixture.Set("RELAY_MODE", c.mode), fixture.Set("RELAY_AFTER_PUBLISH", c.after))
				r := streaming(t, f)
				f.DB.Exec(t, insert(1))
				expect(t, f, "1")

				stop(t, f, r)
				f.DB.Exec(t, insert(2))
				missed := f.DB.Text(t, "SELECT pg_current_wal_lsn()")
				f.DB.Exec(t, fmt.Sprintf(move, f.Slot))
				f.DB.Exec(t, insert(3))
				r = streaming(t, f)
				f.DB.Exec(t, insert(4))
				expect(t, f, c.want)
				expectGap(t, r, "slot_moved", c.recovery)
				if g := r.Status().Gap; f.DB.Text(t, fmt.Sprintf("SELECT pg_lsn '%s' BETWEEN '%s' AND '%s'", missed, g.From, g.To)) != "t" {
					t.Errorf("gap %+v does not contain %s", g, missed)
				}

				stop(t, f, r)
				b := f.Binary(t).Ready(t)
				fixture.Await(t, "the next process shows the stored gap", func() bool { return b.Status(t).Gap != nil })
				if strings.Contains(b.Log(), "WAL gap") {
					t.Error("the gap was detected twice")
				}
			})
		}
	}
}

func TestSlotIsDrainedAfterChanges(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ sql, setting, value string }{
		"row updated":    {sql: transient(1) + insert(2) + "UPDATE outbox SET payload = '0';" + transient(3)},
		"ids restarted":  {sql: insert(1) + insert(2) + "TRUNCATE outbox RESTART IDENTITY;" + insert(3)},
		"column renamed": {transient(1) + insert(2) + transient(3) + "ALTER TABLE outbox RENAME payload TO body", "OUTBOX_COLUMN_PAYLOAD", "body"},
		"column added":   {transient(1) + insert(2) + transient(3) + "ALTER TABLE outbox ADD extra jsonb", "OUTBOX_COLUMN_HEADERS", "extra"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := auto(t)
			stop(t, f, streaming(t, f))
			f.DB.Exec(t, c.sql)
			if c.setting != "" {
				f.Setenv(c.setting, c.value)
			}

			r := streaming(t, f)
			expect(t, f, "1 2 3")
			expectNoGap(t, r)
		})
	}
}

func TestDeletedRowWithoutRequiredColumnIsDeadLettered(t *testing.T) {
	t.Parallel()
	f := auto(t)
	stop(t, f, streaming(t, f))
	f.DB.Exec(t, transient(1)+"ALTER TABLE outbox ADD kind text")
	f.Setenv("OUTBOX_COLUMN_EVENT_TYPE", "kind")
	streaming(t, f)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1", "SELECT coalesce(min(payload::text), '') FROM outbox_dead_letter")
}

func TestSlotIsDrainedAfterPolling(t *testing.T) {
	t.Parallel()
	f := auto(t)
	stop(t, f, streaming(t, f))
	f.Setenv("RELAY_MODE", "polling")
	r := f.Relay(t).Ready(t)
	f.DB.Exec(t, insert(1)+transient(2))
	f.Settled(t)
	r.Stop(t)
	f.Setenv("RELAY_MODE", "auto")
	r = streaming(t, f)
	f.DB.Exec(t, insert(3))
	expect(t, f, "1 2 3")
	expectNoGap(t, r)
}

func TestSlotSurvivesTransientError(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ name, after, first, logged string }{
		{"polls with mark", "mark", insert(1), "msg=polling "},
		{"polls with delete", "delete", insert(1), "msg=polling "},
		{"waits if rows are deleted", "mark", transient(1), "not polling"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			f := auto(t, fixture.Set("RELAY_AFTER_PUBLISH", c.after))
			role := f.Slot + "_role"
			f.DB.Exec(t, "CREATE ROLE "+role+" LOGIN REPLICATION; GRANT ALL ON ALL TABLES IN SCHEMA public TO "+role)
			t.Cleanup(func() { f.DB.DropRole(t, role) })

			f.Setenv("DATABASE_URL", strings.Replace(f.DB.URL(), "postgres@", role+"@", 1))
			r := streaming(t, f)
			f.DB.Exec(t, c.first)
			expect(t, f, "1")

			stop(t, f, r)
			f.DB.Exec(t, "ALTER ROLE "+role+" NOREPLICATION")
			r = f.Relay(t)
			r.Await(t, c.logged)
			f.DB.Exec(t, insert(2)+transient(3)+"ALTER ROLE "+role+" REPLICATION")
			expect(t, f, "1 2 3")
			expectNoGap(t, r)
			r.Stop(t)
		})
	}
}

func TestSlotIsRecreatedAtOnceIfRowsAreDeleted(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.Set("REPLICATION_RETRY_INTERVAL", "1h"))
	r := streaming(t, f)
	f.DB.Exec(t, transient(1))
	r.Await(t, "removes rows")

	dropSlot(t, f)
	fixture.Await(t, "a second slot is created", func() bool { return strings.Count(r.Log(), "slot created") == 2 })
	f.DB.Exec(t, transient(2))
	expect(t, f, "1 2")
	expectGap(t, r, "slot_gone", "incomplete")
	fixture.Contains(t, fmt.Sprint(r.Status().ToDo), "Events may be missing")
}

func TestSlotSkipsOnlyTheUndecodableTransaction(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.Encoded("WIN1252"), fixture.Payload("text"))
	stop(t, f, streaming(t, f))
	f.DB.Exec(t, transient(1))
	f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', 'b', 'placed', E'\x81');`+insert(2))
	f.DB.Exec(t, transient(3))
	r := f.Relay(t)
	r.Await(t, "permanently loses the unpublished events") // rows are deleted, so the operator decides
	r.Stop(t)
	logcheck.Absent(t, r.Log(), "slot advanced")
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "false", "SELECT active::text FROM pg_replication_slots WHERE slot_name = '"+f.Slot+"'")

	advice := strings.Fields(regexp.MustCompile(`slot advance --to \S+`).FindString(r.Log()))
	if code := fixture.Command(t, f.Environ(), append(advice, "--yes")...).Code(t); code != 0 {
		t.Fatalf("%v exited with %d", advice, code)
	}
	f.Relay(t)
	expect(t, f, "1 2 3")
}

func TestEncodingRemedyWithKeepPublishesEveryRow(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Encoded("WIN1252"), fixture.Payload("text"), fixture.Set("RELAY_MODE", "wal"), fixture.Set("RELAY_AFTER_PUBLISH", "keep"))
	first := streaming(t, f)
	f.AwaitHorizon(t, "SELECT 0")

	stop(t, f, first)
	f.DB.Exec(t, insert(1))
	f.DB.Exec(t, strings.Replace(insert(2), "'2'", `E'\x81'`, 1)+insert(3))
	f.DB.Exec(t, insert(4))
	remedy := fmt.Sprint(f.Relay(t).Wait(t))
	commands := regexp.MustCompile(`run walrelay (slot advance --to \S+|\w+ \w+)`).FindAllStringSubmatch(remedy, -1)
	if len(commands) != 2 {
		t.Fatalf("the remedy is: %s", remedy)
	}
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "false", "SELECT active::text FROM pg_replication_slots WHERE slot_name = '"+f.Slot+"'")

	f.Walrelay(t, 0, append(strings.Fields(commands[0][1]), "--yes")...)
	f.DB.Exec(t, `UPDATE outbox o SET payload = '2' WHERE strpos(o::text, E'\x81') > 0`)
	f.Walrelay(t, 0, append(strings.Fields(commands[1][1]), "--yes")...)
	f.Relay(t)

	var got []string
	for _, record := range f.Events(t, 4) {
		got = append(got, string(record.Value))
	}
	if got = slices.Compact(got); !slices.Equal(got, []string{"1", "2", "3", "4"}) { // event 1 may have been in flight at the exit
		t.Errorf("Kafka has %v", got)
	}
}

func TestUndecodableTransactionIsSkippedIfTheTableHasItsRows(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.Encoded("WIN1252"), fixture.Payload("text"))
	stop(t, f, streaming(t, f))
	f.DB.Exec(t, insert(1))
	f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', 'b', 'placed', E'\x81');`+insert(2))
	f.DB.Exec(t, insert(3))
	r := f.Relay(t)
	expect(t, f, "1 2 3")
	expectGap(t, r, "encoding", "table")
}

func TestSlotIsDrainedAroundMissingPublication(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.Superuser()) // the relay creates the publication again
	stop(t, f, streaming(t, f))
	f.DB.Exec(t, insert(1))
	f.DB.Exec(t, `DROP PUBLICATION "`+f.Slot+`"`)
	f.DB.Exec(t, strings.Replace(insert(2), "'placed'", "'moved'", 1))
	r := f.Relay(t)
	r.Await(t, "WAL gap closed")

	f.DB.Exec(t, transient(3))
	seen := map[string]bool{}
	for _, record := range f.Events(t, 3) {
		seen[string(record.Value)] = true
	}
	if len(seen) != 3 {
		t.Errorf("Kafka has %v, want events 1, 2 and 3", seen)
	}
}
