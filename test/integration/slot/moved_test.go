package slot

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// The table moves while rows are pending. RELAY_EXISTING_ROWS=skip applies only to the first start,
// so they must be published, without duplicates.
func TestPendingRowsSurviveTableMove(t *testing.T) {
	t.Parallel()
	// Each function simulates a move, after which walrelay_state still identifies the old location.
	moves := map[string]func(*testing.T, *fixture.Fixture){
		"dump and restore": func(t *testing.T, f *fixture.Fixture) {
			dropSlotIfAny(t, f)
			f.DB.Exec(t,
				"UPDATE walrelay_state SET system_id = system_id + 1, table_oid = 1, snapshot = '900000000:900000000:', until_lsn = 'FF/0' WHERE phase = 'streaming'")
			f.DB.Exec(t, "UPDATE walrelay_state SET system_id = system_id + 1, table_oid = 1 WHERE phase <> 'streaming'")
		},
		"upgrade": func(t *testing.T, f *fixture.Fixture) {
			dropSlotIfAny(t, f)
			f.DB.Exec(t, "UPDATE walrelay_state SET system_id = system_id + 1")
		},
		"upgrade with the slot": func(t *testing.T, f *fixture.Fixture) {
			f.DB.Exec(t, "UPDATE walrelay_state SET system_id = system_id + 1")
		},
		"another name": func(t *testing.T, f *fixture.Fixture) {
			f.DB.Exec(t, "ALTER TABLE outbox RENAME TO events")
			f.Setenv("OUTBOX_TABLE", "events")
			f.Table.Name = "events"
		},
		"copy takes the name": func(t *testing.T, f *fixture.Fixture) {
			f.DB.Exec(t, "CREATE TABLE fresh (LIKE outbox INCLUDING ALL)")
			f.DB.Exec(t, "INSERT INTO fresh OVERRIDING SYSTEM VALUE SELECT * FROM outbox")
			f.DB.Exec(t, "SELECT setval(pg_get_serial_sequence('fresh', 'id'), (SELECT max(id) FROM fresh))")
			f.DB.Exec(t, "ALTER TABLE outbox RENAME TO outbox_before")
			f.DB.Exec(t, "ALTER TABLE fresh RENAME TO outbox")
			f.DB.Exec(t, "ALTER PUBLICATION "+f.Slot+" SET TABLE outbox")
		},
	}

	for name, move := range moves {
		for _, mode := range []string{"auto", "wal", "polling"} {
			t.Run(name+"/"+mode, func(t *testing.T) {
				t.Parallel()
				after := map[string]string{"auto": "mark", "wal": "delete", "polling": "mark"}[mode]
				f := auto(t, fixture.Set("RELAY_MODE", mode), fixture.Set("RELAY_AFTER_PUBLISH", after), fixture.Set("RELAY_EXISTING_ROWS", "skip"),
					fixture.Set("RELAY_SWEEP_INTERVAL", "1s"))
				w := f.Writer(t)
				reads := map[string]string{"auto": "wal", "wal": "wal", "polling": "polling"}[mode]
				r := f.Relay(t).Ready(t)

				// Wait for startup to finish: RELAY_EXISTING_ROWS=skip would skip rows committed earlier.
				awaitMode(t, r, reads)
				fixture.Commit(t, w, fixture.Order("a"), fixture.Order("b"))
				f.Settled(t)
				r.Stop(t)
				fixture.Commit(t, w, fixture.Order("a"), fixture.Order("b"), fixture.Order("c"))
				move(t, f)
				r = f.Relay(t).Ready(t)
				f.Settled(t)
				awaitMode(t, r, reads)

				w2 := f.Writer(t)
				fixture.Commit(t, w2, fixture.Order("a"), fixture.Order("c"))
				f.Settled(t)
				r.Stop(t)
				if v := f.Verify(t, append(w.Committed(), w2.Committed()...)); v.Duplicates > 0 {
					t.Errorf("%d events were published twice", v.Duplicates)
				}

				last := ""
				for _, record := range f.Consumer(t).Records() {
					if position, ok := harness.HeaderOf(record, "position"); ok && string(record.Key) == "a" {
						if position <= last {
							t.Errorf("position %s came after %s", position, last)
						}
						last = position
					}
				}
				if moved := name != "another name" && name != "copy takes the name"; moved && mode != "polling" && !strings.HasPrefix(last, "00010001/") {
					t.Errorf("position %s on another server", last)
				}

				got := f.DB.Text(t, fmt.Sprintf("SELECT count(*) FROM walrelay_state, pg_control_system() c "+
					"WHERE outbox = '%s' AND shard = "+staterow.Phase+" AND table_oid = '%s'::regclass AND system_id = c.system_identifier",
					f.Table.Name, f.Table.Name))
				if got != "1" {
					t.Errorf("walrelay_state does not say where the table is now")
				}
			})
		}
	}
}

// dropSlotIfAny simulates a new server, which has no slot.
func dropSlotIfAny(t *testing.T, f *fixture.Fixture) {
	t.Helper()
	f.DB.Exec(t, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '"+f.Slot+"'")
}

// With RELAY_AFTER_PUBLISH=keep, the first start skips existing rows and logs that. After a slot is
// lost, the relay cannot know what was published and requires a new decision from the operator.
func TestKeepRequiresDecisionAfterSlotLoss(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_AFTER_PUBLISH", "keep"), fixture.Set("POLLING_INTERVAL", "50ms"))
	w := f.Writer(t)
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', 'old', 'created', '{}')")
	r := f.Relay(t).Ready(t)
	r.Await(t, "publishing starts from now")
	fixture.Contains(t, r.Log(), `rows="1 row"`, "DELETE FROM", "RELAY_EXISTING_ROWS=publish")
	awaitMode(t, r, "wal")

	fixture.Commit(t, w, fixture.Order("a"), fixture.Order("b"))
	f.Events(t, 2)
	r.Stop(t)

	fixture.Commit(t, w, fixture.Order("a"), fixture.Order("c"))
	dropSlot(t, f)
	for _, stale := range []string{"skip", "publish", ""} {
		f.Setenv("RELAY_EXISTING_ROWS", stale)
		fixture.Contains(t, fmt.Sprint(f.Relay(t).Wait(t)), "is gone", "holds 5 rows", "walrelay slot recover")
	}

	f.DB.Exec(t, "UPDATE outbox SET published_at = now() WHERE id <= 3")
	f.Setenv("RELAY_EXISTING_ROWS", "publish")
	r = f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")

	fixture.Commit(t, w, fixture.Order("a"))
	f.Events(t, 5)
	r.Stop(t)
	if v := f.Verify(t, w.Committed()); v.Duplicates > 0 {
		t.Errorf("%d events were published twice", v.Duplicates)
	}
}

// pg_upgrade migrates a slot only if it has confirmed every transaction, including the relay's last
// published_at updates.
func TestAStoppedRelayHasConfirmedItsMarks(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	w := f.Writer(t)
	r := f.Relay(t).Ready(t)

	for range 20 {
		fixture.Commit(t, w, fixture.Order("a"))
	}
	f.Settled(t)

	marked := f.DB.Text(t, "SELECT pg_current_wal_lsn()")
	r.Stop(t)
	if f.DB.Text(t, "SELECT confirmed_flush_lsn >= '"+marked+"' FROM pg_replication_slots WHERE slot_name = '"+f.Slot+"'") != "t" {
		t.Errorf("the slot has not confirmed what was written until %s", marked)
	}
}

// Without walrelay_state, an existing publication shows that a relay has run before.
func TestKeepStartsFromNowWithoutAState(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Bare(), fixture.Set("RELAY_AFTER_PUBLISH", "keep"), fixture.Set("RELAY_EXISTING_ROWS", "skip"))
	f.DB.Exec(t, "CREATE TABLE outbox (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, event_id uuid NOT NULL DEFAULT gen_random_uuid(), "+
		"aggregate_type text, aggregate_id text, event_type text, payload jsonb)")
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', 'old', 'created', '{}')")
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")

	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', 'new', 'created', '{}')")
	if got := string(f.Events(t, 1)[0].Key); got != "new" {
		t.Errorf("event %q was published", got)
	}
	r.Stop(t)
	dropSlot(t, f)
	fixture.Contains(t, fmt.Sprint(f.Relay(t).Wait(t)), "already holds 2 unpublished rows")
}

// Without walrelay_state, the next relay would assume that a remaining slot has every pending row.
func TestSlotThatLacksARowIsDropped(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Bare(), fixture.Set("RELAY_AFTER_PUBLISH", "keep"))
	f.DB.Exec(t, "CREATE TABLE outbox (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, event_id uuid NOT NULL DEFAULT gen_random_uuid(), "+
		"aggregate_type text, aggregate_id text, event_type text, payload jsonb)")
	f.DB.Exec(t, `CREATE PUBLICATION "`+f.Slot+`" FOR TABLE outbox WITH (publish = 'insert')`)
	writer := f.DB.Connect(t)
	if _, err := writer.Exec(t.Context(), "BEGIN; INSERT INTO outbox (aggregate_type, aggregate_id, event_type) VALUES ('Order', 'a', 'created')"); err != nil {
		t.Fatal(err)
	}

	r := f.Relay(t)
	const slots = "SELECT count(*) FROM pg_replication_slots WHERE database = current_database()"
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1", slots)

	f.DB.Exec(t, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() "+
		"AND application_name LIKE 'walrelay%' AND backend_type = 'client backend'")
	if _, err := writer.Exec(t.Context(), "COMMIT"); err != nil {
		t.Fatal(err)
	}
	fixture.Contains(t, fmt.Sprint(r.Wait(t)), "already holds 1 unpublished row")
	if n := f.DB.Text(t, slots); n != "0" {
		t.Errorf("%s slots remain, want 0", n)
	}
}
