package tables

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	"walrelay/postgres/table"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

var hiddenMarks = []string{"RELAY_AFTER_PUBLISH=keep", "RELAY_MODE=wal", "OUTBOX_COLUMN_PUBLISHED_AT=-"}

// The columns may be added while Debezium still runs, but the relay that succeeds it must run with keep.
func TestMarkBeforeTheCutoverIsRefused(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn, "", hiddenMarks...)
	o.exec("SELECT pg_create_logical_replication_slot(current_database(), 'pgoutput')")
	containsWords(t, o.command(0, "doctor"), "once a relay streams with the present settings")
	output := o.command(0, "migrate", "mark")
	o.insert(-3, -1) // Debezium publishes these
	o.exec("SELECT pg_replication_slot_advance(current_database(), pg_current_wal_insert_lsn())")
	o.insert(1, 2)

	o.adopt(output)
	const advice = "cut over with RELAY_AFTER_PUBLISH=keep"
	containsWords(t, o.command(1, "doctor"), advice)
	containsWords(t, o.expectExitCode(1, o.startRelay()), advice)

	o.set(hiddenMarks...)
	o.stream().Stop(t)
	o.adopt(output)
	o.leaveKeep()
	o.insert(3, 3)
	o.expect(1, 2, 3)
}

// Instead of adding the printed settings, a team can remove those of keep. That is no lost variable, unless the
// column which the relay would then mark is the application's.
func TestRemovingTheSettingsOfKeepNeedsNoAccept(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn, "", hiddenMarks...)
	relay := o.stream()
	o.insert(1, 2)
	o.expect(1, 2)
	relay.Stop(t)
	o.command(0, "migrate", "mark")
	o.stream().Stop(t) // it stores the variable, which now hides a column

	o.set("OUTBOX_COLUMN_PUBLISHED_AT=") // while keep remains, it is lost
	containsWords(t, o.command(1, "doctor"), "OUTBOX_COLUMN_PUBLISHED_AT is unset")

	o.set("RELAY_AFTER_PUBLISH=", "RELAY_MODE=")
	o.exec("COMMENT ON COLUMN outbox.published_at IS NULL")
	containsWords(t, o.command(1, "doctor"), "OUTBOX_COLUMN_PUBLISHED_AT is unset")

	o.exec("COMMENT ON COLUMN outbox.published_at IS '" + table.MarkComment + "'")
	o.command(0, "doctor")
	o.leaveKeep()
	o.insert(3, 3)
	o.expect(1, 2, 3)
}

func TestReturnToKeepWhilePollingChangesNothing(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn, "", hiddenMarks...)
	o.stream().Stop(t)
	output := o.command(0, "migrate", "mark")
	o.adopt(output)
	o.leaveKeep().Stop(t)
	o.set("RELAY_MODE=polling")
	relay := o.relay()
	o.await("polling", "SELECT phase FROM walrelay_state WHERE shard = "+staterow.Phase)
	relay.Stop(t)
	o.insert(1, 2)

	o.set(hiddenMarks...)
	const advice = "start with the previous settings (RELAY_AFTER_PUBLISH=mark"
	containsWords(t, o.command(1, "doctor"), advice)
	containsWords(t, o.expectExitCode(1, o.startRelay()), advice)
	o.await("mark", storedSettingSQL)

	// Release 0.6.0 stored keep in this situation.
	o.exec(`UPDATE walrelay_state SET snapshot = '{"delivery": "at-least-once", "after_publish": "keep"}' WHERE shard = ` + staterow.Settings)
	containsWords(t, o.command(1, "doctor"), "set OUTBOX_COLUMN_PUBLISHED_AT")
	o.set("OUTBOX_COLUMN_PUBLISHED_AT=published_at")
	o.stream()
	o.insert(3, 3)
	o.expect(1, 2, 3)
}

// A relay with mark has found a gap that polling would fill, but is replaced with one that cannot poll.
func TestReturnToKeepDuringAGap(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn, "", hiddenMarks...)
	o.stream().Stop(t)
	o.adopt(o.command(0, "migrate", "mark"))
	o.leaveKeep().Stop(t)
	o.command(0, "pause", "--wait", "0s")
	o.insert(1, 2)
	containsWords(t, o.command(0, "doctor"), "warn paused", "would start, and wait for walrelay resume")
	o.await("0", "SELECT count(*) FROM pg_replication_slots WHERE database = current_database() AND active")

	o.exec("SELECT pg_replication_slot_advance(current_database(), pg_current_wal_insert_lsn())")
	relay := o.relay()
	o.logs(relay, "nothing is published until")
	relay.Stop(t)
	o.command(0, "resume", "--wait", "0s")

	o.set(hiddenMarks...)
	relay = o.stream()
	relay.Stop(t)
	containsWords(t, relay.Log(), "walrelay slot recover")
	o.command(0, "slot", "recover", "--yes", "--undecided", "publish")
	o.stream()
	o.expect(1, 2)
}

// With RELAY_EXISTING_ROWS=publish, marks by hand allow a relay to publish all unmarked rows after it has lost its slot.
func TestOwnMarksAreNoConsentToRepublish(t *testing.T) {
	t.Parallel()
	for name, sql := range map[string]string{
		"this release":     "UPDATE outbox SET published_at = now() WHERE published_at IS NOT NULL", // as if it had marked until the slot was lost
		"release d74ce694": "UPDATE walrelay_state SET snapshot = (snapshot::jsonb - 'since' - 'changed')::text WHERE shard = " + staterow.Settings,
	} {
		t.Run(name, func(t *testing.T) {
			o := newMarkOutbox(t, uuidColumn, "", append(slices.Clone(hiddenMarks), "RELAY_EXISTING_ROWS=publish")...)
			relay := o.stream()
			o.insert(1, 1)
			o.adopt(o.command(0, "migrate", "mark"))
			relay.Stop(t)
			o.leaveKeep().Stop(t)
			o.set("RELAY_AFTER_PUBLISH=keep", "RELAY_MODE=wal")
			relay = o.stream()
			o.insert(2, 3)
			o.expect(1, 2, 3)
			relay.Stop(t)
			o.dropSlot()
			o.exec(sql)
			containsWords(t, o.expectExitCode(1, o.startRelay()), "walrelay slot recover")
		})
	}
}

// The old rows tie in the polling order, so a sorted search for each batch would read all that remain.
func TestOldRowsAreMarkedInOnePass(t *testing.T) {
	t.Parallel()
	const rows = 50_000
	const sessionsSQL = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name LIKE 'walrelay%'"
	for name, more := range map[string]string{"plain": "", "partitioned": byHash} {
		t.Run(name, func(t *testing.T) {
			o := newMarkOutbox(t, uuidColumn, more)
			o.insert(-rows, -1)
			o.stream().Stop(t)
			o.adopt(o.command(0, "migrate", "mark"))

			takeReads := func() int {
				o.await("0", sessionsSQL) // a session reports its statistics when it ends
				reads, err := strconv.Atoi(o.DB.Text(t, "SELECT sum(seq_tup_read + idx_tup_fetch) FROM pg_stat_user_tables WHERE relname ~ '^(outbox|part.)$'"))
				if err != nil {
					t.Fatal(err)
				}
				o.exec("SELECT pg_stat_reset()")
				return reads
			}

			takeReads()
			locker := o.DB.Connect(t)
			if _, err := locker.Exec(t.Context(), "BEGIN; SELECT pg_current_xact_id()"); err != nil {
				t.Fatal(err)
			}

			relay := o.relay()
			fixture.Await(t, "status shows what the change waits for", func() bool {
				todo := relay.Status(t).ToDo
				return len(todo) > 0 && strings.Contains(todo[0].Text, "It waits for running write transactions")
			})

			drop := o.start("slot", "drop")
			drop.Code(t) // it has no terminal on which to ask for confirmation
			containsWords(t, drop.Log(), "cannot be identified", "walrelay slot recover")
			relay.Stop(t)
			atStart := takeReads() // the checks of any start read up to 100,000 pending rows
			if _, err := locker.Exec(t.Context(), "ROLLBACK"); err != nil {
				t.Fatal(err)
			}

			relay = o.relay()
			o.await("mark", storedSettingSQL)
			o.insert(1, 1)
			o.expect(1)
			relay.Stop(t)
			if reads := takeReads() - atStart; reads > 5*rows {
				t.Errorf("marking %d rows took %d reads, after %d for the start", rows, reads, atStart)
			}
			o.await("t", "SELECT max(published_at) < (SELECT (snapshot::json->>'since')::timestamptz FROM walrelay_state WHERE shard = "+staterow.Settings+") "+
				"AND count(published_at) = count(*) FROM outbox WHERE payload <> '1'")
		})
	}
}
