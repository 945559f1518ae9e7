package deadletter

import (
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// A stream that replays the row of a dead letter which blocks no key only has to mark it, so the checkpoint record lists it like
// a published row. Later records carry it on while it is locked. No session may conclude that its dead letter was published.
func TestReplayedDeadLetterStaysUnpublished(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"wal", "polling"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.On(harness.Fresh(t, harness.NoSync())), // the open transaction would block new slots
				fixture.Set("RELAY_MODE", "wal"), fixture.Set("RELAY_DELIVERY", "exactly-once"), fixture.Set("RELAY_POISON_SCOPE", "row"))
			w := f.Writer(t)
			repair := func(key string) {
				f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL WHERE letter_key = '"+key+"'")
				sendRequest(t, f, "retry", "letter_key = '"+key+"'")
			}

			streamAndStop(t, f)
			commit(t, w, poison("a"), poison("b"))
			unlock := lockOutboxRows(t, f, "aggregate_id = 'a'")
			relay := f.Binary(t)
			awaitDeadLetters(t, f, "a poison", "b poison")
			relay.Kill(t)

			relay = f.Binary(t) // replays both rows
			commit(t, w, event("c"))
			f.Events(t, 1)
			relay.Kill(t)

			f.Setenv("RELAY_MODE", mode)
			repair("b")
			relay = f.Binary(t)
			awaitDeadLetters(t, f, "a poison")
			relay.Kill(t)

			unlock()
			relay = f.Binary(t)
			f.Settled(t)
			awaitDeadLetters(t, f, "a poison")

			repair("a")
			awaitDeadLetters(t, f)
			relay.Stop(t)
			if records := f.Events(t, 3); len(records) != 3 {
				t.Errorf("got %d records, want each of the 3 events once", len(records))
			}
		})
	}
}

// Locked rows get their dead letters without a mark, so a poll reads them again after those are published. If a newer
// dead letter then blocks their key, their duplicates must not be queued after it.
func TestPendingRowKeepsThePlaceOfItsDeadLetter(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"))
	w := f.Writer(t)
	f.Binary(t).Ready(t).Stop(t)
	commit(t, w, poison("a"), event("a"), poison("a"), event("a"))
	unlock := lockOutboxRows(t, f, "true")
	relay := f.Binary(t)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "4", "SELECT count(*) FROM outbox_dead_letter")
	relay.Kill(t)
	unlock()

	sendRequest(t, f, "discard", "id = 1")
	relay = f.Binary(t)
	f.Settled(t)

	const waiting = "SELECT string_agg(id::text, ' ' ORDER BY letter) FROM outbox_dead_letter WHERE letter_done_at IS NULL"
	if got := f.DB.Text(t, waiting); got != "1 2 3 4" {
		t.Errorf("the dead letters of rows %s wait, want 1 2 3 4", got)
	}

	sendRequest(t, f, "discard", "id IN (1, 3)")
	awaitDeadLetters(t, f)
	relay.Stop(t)

	var ids []string
	for _, r := range f.Events(t, 2) {
		id, _ := harness.HeaderOf(r, "event_id")
		ids = append(ids, id)
	}

	want := f.DB.Text(t, "SELECT string_agg(event_id::text, ' ' ORDER BY n) FROM unnest('{2,2,4}'::int[]) WITH ORDINALITY r (id, n) JOIN outbox USING (id)")
	if got := strings.Join(ids, " "); got != want {
		t.Errorf("Kafka has the events %s, want %s", got, want)
	}
}

// The slot replays events whose dead letters are published or discarded, and nothing else records that. A relay that halts must skip both.
func TestHaltingRelaySkipsCompletedDeadLetters(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.On(harness.Fresh(t, harness.NoSync())), fixture.Set("RELAY_DELIVERY", "exactly-once"))
	w := f.Writer(t)
	streamAndStop(t, f)
	commit(t, w, poison("a"), poison("b"))
	unlock := lockOutboxRows(t, f, "aggregate_id = 'a'")
	relay := f.Binary(t)
	awaitDeadLetters(t, f, "a poison", "b poison")

	f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL WHERE letter_key = 'b'")
	sendRequest(t, f, "retry", "letter_key = 'b'")
	awaitDeadLetters(t, f, "a poison")
	relay.Kill(t)
	sendRequest(t, f, "discard", "letter_key = 'a'")
	unlock()

	f.Setenv("RELAY_ON_POISON", "halt")
	f.DB.Exec(t, "REVOKE INSERT, UPDATE, DELETE ON outbox_dead_letter FROM "+f.UseRelayRole(t))
	relay = f.Binary(t)
	commit(t, w, event("c"))
	f.Settled(t)
	relay.Stop(t)
	if records := f.Events(t, 2); len(records) != 2 {
		t.Errorf("got %d records, want those of b and c", len(records))
	}
}

// After a kill, only the last dead letter can show how far the stream had got. A relay that halts replaces the stored progress
// before it is refused, so it must adopt that position, even if its columns do not match those of the dead-letter table.
func TestRefusedRelayWithOtherColumnsKeepsThePosition(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.On(harness.Fresh(t, harness.NoSync())))
	w := f.Writer(t)
	streamAndStop(t, f)
	f.DB.Exec(t, "CREATE TABLE earlier_state AS TABLE walrelay_state")
	commit(t, w, poison("a"), event("b"), poison("c"))
	unlock := lockOutboxRows(t, f, "aggregate_id = 'a'") // keeps the transaction unconfirmed
	relay := f.Binary(t)
	awaitDeadLetters(t, f, "a poison", "c poison")

	relay.Kill(t)
	unlock()
	// The kill should precede the next write of the progress at any speed.
	f.DB.Exec(t, `UPDATE walrelay_state s SET (snapshot, until_lsn, updated_at) = (e.snapshot, e.until_lsn, e.updated_at)
		FROM earlier_state e WHERE s.shard = e.shard AND s.shard = `+staterow.Progress)

	f.Setenv("RELAY_ON_POISON", "halt")
	f.Setenv("OUTBOX_COLUMN_EVENT_ID", "-")
	relay = f.Binary(t)
	if relay.Code(t) == 0 {
		t.Error("the relay that halts was not refused")
	}
	fixture.Contains(t, relay.Log(), "would never publish them")

	f.Setenv("RELAY_ON_POISON", "dead-letter")
	f.Setenv("OUTBOX_COLUMN_EVENT_ID", "event_id")
	relay = f.Binary(t)
	commit(t, w, event("d"))
	f.Settled(t)
	relay.Stop(t)
	if records := f.Events(t, 2); len(records) != 2 {
		t.Errorf("got %d records, want those of b and d", len(records))
	}
}

// With delete, a row that follows an unwritten dead letter is gone before the stored progress can pass it. The slot replays
// it after a period of polling, and the relay must know that it was published.
func TestRowDeletedAheadOfTheProgressIsNotReplayed(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.On(harness.Fresh(t, harness.NoSync())), fixture.Set("RELAY_AFTER_PUBLISH", "delete"))
	w := f.Writer(t)
	streamAndStop(t, f)
	commit(t, w, event("a"), poison("a"))
	commit(t, w, event("b"))
	unlock := lockOutboxRows(t, f, "id = 1")
	relay := f.Binary(t)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "2", "SELECT count(*) FROM outbox")
	relay.Kill(t)
	unlock()

	f.DB.Exec(t, "ALTER PUBLICATION "+f.DB.Name+" DROP TABLE outbox; ALTER PUBLICATION "+f.DB.Name+" ADD TABLE outbox") // a gap, so it polls first
	relay = f.Binary(t)
	f.Settled(t)
	f.Confirmed(t)
	relay.Stop(t)
	fixture.Contains(t, relay.Log(), "handover complete")

	copies := 0
	for _, r := range f.Events(t, 2) {
		if string(r.Key) == "b" {
			copies++
		}
	}
	if copies != 1 {
		t.Errorf("Kafka has %d copies of the deleted row, want 1", copies)
	}
}

// streamAndStop leaves a slot, so that the next relay streams the rows that are written meanwhile.
func streamAndStop(t *testing.T, f *fixture.Fixture) {
	t.Helper()
	relay := f.Binary(t).Ready(t)
	fixture.Await(t, "the relay to stream", func() bool { return relay.Status(t).Phase == "streaming" })
	relay.Stop(t)
}

func lockOutboxRows(t *testing.T, f *fixture.Fixture, where string) (unlock func()) {
	t.Helper()
	conn := f.DB.Connect(t)
	exec := func(sql string) {
		t.Helper()
		if _, err := conn.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	exec("BEGIN; SELECT FROM outbox WHERE " + where + " FOR UPDATE")
	return func() { exec("COMMIT") }
}
