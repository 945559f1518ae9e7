package chaos

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// operatorFaults are administrative changes to the slot, table and role. In auto mode the relay
// must recover from a lost slot by itself. In wal mode it must exit with code 1 and print a fix
// that works.
func operatorFaults() []fault {
	return []fault{
		{"slot dropped while down", long, marksAndSlot, withoutStandby(func(w *world, _ *rand.Rand) {
			w.inject("slot dropped while down", "")
			w.checkRunning()
			w.relay.Kill(w.t)
			w.dropSlot()
			w.start()
		})},
		{"slot dropped under the stream", always, autoOnly, func(w *world, _ *rand.Rand) {
			w.inject("slot dropped under the stream", "")
			w.dropSlot()
		}},
		{"polling for a while", short, autoOnly, withoutStandby(func(w *world, r *rand.Rand) {
			d := w.between(r, time.Second, 20*time.Second)
			w.inject("polling for a while", "for %v", d.Round(time.Millisecond))
			for _, mode := range []string{polling, auto} {
				w.checkRunning()
				w.relay.Kill(w.t)
				w.f.Setenv("RELAY_MODE", mode)
				w.start()
				if mode == polling {
					w.sustain(r, d)
				}
			}
		})},
		{"keep and back to mark", always, autoOnly, keepAndMark},
		{"WAL limit exceeded", long, marksAndSlot, withoutStandby(func(w *world, r *rand.Rand) {
			streaming := r.IntN(2) == 0
			w.inject("WAL limit exceeded", "under the stream: %v", streaming)
			w.checkRunning()
			if streaming {
				w.f.Kafka.Proxy.Pause() // without Kafka acknowledgements, the slot cannot advance
			} else {
				w.relay.Kill(w.t)
			}

			w.loseSlot()
			if streaming {
				w.f.Kafka.Proxy.Resume()
			} else {
				w.start()
			}
			if w.mode == auto {
				return
			}
			w.expectExit(fmt.Sprintf("slot %q is lost", w.f.Slot), fmt.Sprintf("SELECT pg_catalog.pg_drop_replication_slot('%s')", w.f.Slot))
			w.dropSlot()
			w.start()
		})},
		{"slot recovered", always, keepOnly, withoutStandby(recoverSlot)},
		{"poison row", always, anyMode, poisonRow},
		{"dead letter retried", always, anyMode, retriedRow},
		{"mark refused", short, marks, withoutStandby(markRefused)},
		{"password replaced", short, anyMode, func(w *world, _ *rand.Rand) {
			w.inject("password replaced", "")
			w.setPassword(fmt.Sprintf("secret %d", w.faults["password replaced"]))
			w.terminateBackends("usename = '" + w.f.Role() + "'")
		}},
	}
}

const unmarked = "SELECT count(*) FROM outbox WHERE published_at IS NULL"

// expectExit waits for the relay to exit with code 1 and a log that contains all the words.
func (w *world) expectExit(words ...string) {
	w.t.Helper()
	code := w.relay.Code(w.t)
	log := w.relay.Log()
	for _, word := range words {
		if code != 1 || !strings.Contains(log, word) {
			w.violated(nothingDropped, "the relay ended with exit code %d, want 1 and %q:\n%s", code, word, tail(log))
		}
	}
}

// dropSlot terminates the slot's walsender and drops the slot.
func (w *world) dropSlot() {
	one := "pg_replication_slots WHERE slot_name = '" + w.f.Slot + "'"
	err := until(fixture.Within(w.t, fixture.Limit), "the slot is dropped", func() (bool, string) {
		w.f.DB.Exec(w.t, "SELECT pg_terminate_backend(active_pid) FROM "+one+" AND active")
		w.f.DB.Exec(w.t, "DO $$ BEGIN PERFORM pg_drop_replication_slot(slot_name) FROM "+one+"; EXCEPTION WHEN object_in_use THEN END $$")
		left := w.f.DB.Text(w.t, "SELECT count(*) FROM "+one)
		return left == "0", left + " are there"
	})
	if err != nil {
		w.t.Fatal(err)
	}
}

// loseSlot invalidates the slot by exceeding max_slot_wal_keep_size.
func (w *world) loseSlot() {
	w.f.DB.Exec(w.t, "ALTER SYSTEM SET max_slot_wal_keep_size = '1MB'")
	w.f.DB.Exec(w.t, "SELECT pg_reload_conf()")
	err := until(fixture.Within(w.t, fixture.Limit), "the slot is lost", func() (bool, string) {
		w.f.DB.Exec(w.t, "SELECT pg_logical_emit_message(false, 'fill', repeat('x', 1000000))")
		w.f.DB.Exec(w.t, "SELECT pg_switch_wal()")
		w.f.DB.Exec(w.t, "CHECKPOINT")
		status := w.f.DB.Text(w.t, "SELECT wal_status FROM pg_replication_slots WHERE slot_name = '"+w.f.Slot+"'")
		return status == "lost", status
	})
	if err != nil {
		w.t.Fatal(err)
	}
	w.f.DB.Exec(w.t, "ALTER SYSTEM RESET max_slot_wal_keep_size")
	w.f.DB.Exec(w.t, "SELECT pg_reload_conf()")
}

// markRefused adds a trigger that rejects the published_at update. The relay must exit, and publish
// nothing on any restart until the trigger is dropped.
func markRefused(w *world, r *rand.Rand) {
	starts := 1 + r.IntN(4)
	w.inject("mark refused", "by a trigger, for %d starts", starts)
	w.checkRunning()

	w.f.DB.Exec(w.t, "CREATE OR REPLACE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE EXCEPTION 'events are never changed'; END$$; "+
		"CREATE TRIGGER guard BEFORE UPDATE ON outbox FOR EACH ROW EXECUTE FUNCTION refuse()")
	refused := func() (records int) {
		w.expectExit("cannot be marked as published", "change the trigger", "events are never changed", "refuse()")
		if err := w.readToEnd(fixture.Within(w.t, fixture.Limit)); err != nil {
			w.t.Fatal(err)
		}
		return w.ledger.records()
	}

	for before := refused(); starts > 0; starts-- {
		w.start()
		if n := refused() - before; n > 0 {
			w.violated(boundedDuplicates, "%d records were published by a relay that cannot mark their rows", n)
			break
		}
	}
	w.f.DB.Exec(w.t, "DROP TRIGGER guard ON outbox")
	w.start()
}

// keepAndMark rolls out RELAY_AFTER_PUBLISH=keep and then mark, and kills the leader while it completes that change.
func keepAndMark(w *world, r *rand.Rand) {
	const stored = "SELECT snapshot::json ->> 'after_publish' FROM walrelay_state WHERE outbox = 'outbox' AND shard = " + staterow.Settings
	w.f.Setenv("RELAY_KEEP_DEAD_LETTERS", "true")
	for _, setting := range []string{"keep", "mark"} {
		w.inject("keep and back to mark", "%s is rolled out", setting)
		w.f.Setenv("RELAY_AFTER_PUBLISH", setting)
		w.f.Setenv("RELAY_MODE", map[string]string{"keep": "wal", "mark": auto}[setting])

		for range 2 {
			w.terminate(true)
			w.relay, w.peer = w.peer, w.relay
			w.published(fixture.Within(w.t, recoverLimit), w.ledger.committed())
		}

		if setting == "mark" {
			w.targetLeader()
			w.wait(time.Duration(r.Int64N(int64(time.Second))))
			w.inject("kill -9", "meanwhile")
			w.kill()
		}
		w.f.DB.Eventually(fixture.Within(w.t, recoverLimit), w.t, setting, stored)
		// A standby that fell back during an earlier fault polls when it takes over. The relay with keep then finishes
		// that polling, and refuses a change to mark until it streams.
		w.f.DB.Eventually(fixture.Within(w.t, recoverLimit), w.t, "streaming", "SELECT phase FROM walrelay_state WHERE outbox = 'outbox' AND shard = "+staterow.Phase)
	}
}
