package upgrades

import (
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

const (
	toMark      = "RELAY_AFTER_PUBLISH=mark RELAY_MODE=auto RELAY_SWEEP_INTERVAL=1s"
	storedKeeps = "SELECT count(*) FROM walrelay_state WHERE shard = " + staterow.Settings + " AND snapshot::json ->> 'after_publish' = 'keep' AND outbox ~ "
)

// publishWithKeep leaves two published rows that look pending.
func publishWithKeep(t *testing.T, settings string) *installation {
	in := install(t, keep+" "+settings)
	relay := in.start()
	in.write()
	in.write()
	in.awaitEvents()
	relay.Stop(t)
	return in
}

// The relay completes the change by itself, and then accepts any other setting.
func TestLeavingKeep(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ from, to, sql string }{
		"at-least-once": {},
		"exactly-once":  {from: exactlyOnce},
		"shards":        {from: "RELAY_SHARDS=2"},
		"renamed table": {to: "OUTBOX_TABLE=events", sql: "ALTER TABLE outbox RENAME TO events; ALTER TABLE outbox_dead_letter RENAME TO events_dead_letter"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			in := publishWithKeep(t, c.from)
			in.DB.Exec(t, c.sql)
			in.set(toMark + " " + c.to)
			in.table = in.Config(t).Outbox.Table
			in.write()
			relay := in.start()
			in.write()
			in.awaitEvents()
			fixture.Await(t, "the change is complete", func() bool {
				return strings.Count(relay.Log(), "keep is complete") == max(1, in.Config(t).Relay.Shards)
			})
			in.await("0", "SELECT count(*) FROM "+in.table+" WHERE published_at IS NULL")
			relay.Stop(t)
			in.set("RELAY_AFTER_PUBLISH=delete RELAY_MODE=polling")
			relay = in.start()
			in.write()
			in.awaitEvents()
			relay.Stop(t)
			in.expectEachOnce()
		})
	}
}

// A locked row delays the change. Meanwhile events flow, the old rows are no backlog, and the relay does not poll.
func TestLeavingKeepWaitsForALockedRow(t *testing.T) {
	t.Parallel()
	in := publishWithKeep(t, "")
	in.DB.Exec(t, "UPDATE outbox SET created_at = now() - interval '1 day'")
	locker := in.DB.Connect(t)
	if _, err := locker.Exec(t.Context(), "BEGIN; SELECT FROM outbox WHERE payload = '1' FOR UPDATE"); err != nil {
		t.Fatal(err)
	}

	in.set(toMark)
	relay := in.start()
	in.write()
	in.awaitEvents()
	fixture.Await(t, "status shows the change, and no backlog", func() bool {
		s := relay.Status(t)
		return len(s.ToDo) == 1 && strings.Contains(s.ToDo[0].Text, "keep is in progress") && s.Ready && s.Pending != nil && *s.Pending == 0
	})

	in.await("1", "SELECT count(published_at) FROM outbox WHERE payload = '3'") // a kill before the mark would repeat the event
	relay.Kill(t)
	if _, err := locker.Exec(t.Context(), "ROLLBACK"); err != nil {
		t.Fatal(err)
	}

	relay = in.start()
	in.await("0", storedKeeps+"'outbox'")
	in.await("0", "SELECT count(*) FROM outbox WHERE published_at IS NULL")
	relay.Stop(t)
	in.expectEachOnce()
}

// The missed row is marked, as walrelay migrate mark would leave it, so only the gap shows the loss.
func TestLeavingKeepIsRefusedAfterAGap(t *testing.T) {
	t.Parallel()
	in := publishWithKeep(t, "")
	in.await("1", "SELECT count(pg_drop_replication_slot(slot_name)::text) FROM pg_replication_slots WHERE NOT active AND database = current_database()")

	in.write()
	in.DB.Exec(t, "UPDATE outbox SET published_at = now()")
	in.set(toMark)

	for range 2 { // the first relay finds the gap, and the second its record
		relay := in.Binary(t)
		if code := relay.Code(t); code != 1 || !strings.Contains(relay.Log(), "slot recover") || !strings.Contains(relay.Log(), leftKeep) {
			t.Fatalf("exit code %d:\n%s", code, relay.Log())
		}
	}
	in.await("1", storedKeeps+"'outbox'")
}

// With keep, only the dead letter shows that an event was discarded. It must outlast the marking of its row.
func TestLeavingKeepRetainsDiscards(t *testing.T) {
	t.Parallel()
	in := publishWithKeep(t, "")
	in.set("ROUTER_TOPIC_ALLOW=none")
	relay := in.start()
	in.write()
	in.write()
	in.awaitDeadLetters("2")
	relay.Stop(t)
	in.DB.Exec(t, "UPDATE outbox_dead_letter SET letter_request = 'discard', letter_done_at = now() - interval '2 days'")
	in.set(toMark)
	relay = in.start()
	in.await("0", storedKeeps+"'outbox'")
	relay.Stop(t)
	in.start().Stop(t)
	in.await("2", "SELECT count(*) FROM outbox_dead_letter")
}

// If a failover lost the dead letter, its pending row would pass for one that keep has published.
func TestLeavingKeepWritesDeadLettersSynchronously(t *testing.T) {
	t.Parallel()
	in := publishWithKeep(t, "")
	in.DB.Exec(t, `CREATE TABLE commits (level text);
		CREATE FUNCTION record_commit() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS
		$$BEGIN INSERT INTO public.commits VALUES (current_setting('synchronous_commit')); RETURN NULL; END$$;
		CREATE CONSTRAINT TRIGGER record_commit AFTER INSERT ON outbox_dead_letter INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION record_commit()`)
	if _, err := in.DB.Connect(t).Exec(t.Context(), "BEGIN; SELECT FROM outbox FOR UPDATE"); err != nil { // delays the change
		t.Fatal(err)
	}

	in.set(toMark + " ROUTER_TOPIC_ALLOW=none")
	in.start()
	in.write()
	in.awaitDeadLetters("1")
	if level := in.DB.Text(t, "SELECT level FROM commits"); level != "on" {
		t.Errorf("the dead letter committed with synchronous_commit=%s, want on", level)
	}
}
