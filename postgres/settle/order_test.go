package settle

import (
	"testing"

	"walrelay/checkpoint"
	"walrelay/test/harness"
)

// orderByInitial makes the first letter of each row's name its record key.
func (tbl *table) orderByInitial() {
	for name, p := range tbl.rows {
		p.Key = checkpoint.KeyHash(name[0])
		tbl.rows[name] = p
	}
}

func (tbl *table) expectState(want string) {
	tbl.t.Helper()
	if got := tbl.state(); got != want {
		tbl.t.Errorf("the table has %q, want %q", got, want)
	}
}

func TestLockedRowDefersOnlyItsKey(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable, checkpoint.Mark)
	for _, ddl := range []string{plainTable, partitionedTable} {
		for after, want := range map[checkpoint.AfterPublish]string{checkpoint.Mark: "a1+ a2 a3 a4 b1+ b2+", checkpoint.Delete: "a2 a3 a4"} {
			x.recreate(ddl, after)
			x.insert(x.app, "a1", "a2", "b1", "a3", "a4", "b2")
			x.orderByInitial()
			release := x.holdLocks(`select from "Outbox events" where aggregate_id = 'a2' for update`)
			x.expect([]string{"a1", "a2", "b1", "a3"}, Touched, Locked, Touched, Locked)
			x.expect([]string{"a4", "b2"}, Locked, Touched)
			x.expect([]string{"a2", "a3", "a4"}, Locked, Locked, Locked)
			x.expectState(want)

			release()
			x.expect([]string{"a2", "a3"}, Touched, Touched)
			x.expect([]string{"a4"}, Touched)
		}
	}
}

func TestRowUpdatedDuringTheStatementDefersItsKey(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable, checkpoint.Mark)
	x.insert(x.app, "a1", "a2")
	x.orderByInitial()

	x.settler.Open = pausingOpen
	if err := x.settler.Prepare(t.Context()); err != nil {
		t.Fatal(err)
	}

	x.exec(x.settler.conn, "set lock_timeout = 0")
	commit := x.holdLocks(`update "Outbox events" set payload = '1' where aggregate_id = 'a1' returning pg_advisory_xact_lock(1)`)
	settled := make(chan error, 1)
	go func() {
		_, err := x.settler.Settle(t.Context(), x.pending("a1", "a2"), nil)
		settled <- err
	}()
	x.db.Eventually(t.Context(), t, "1", "select count(*) from pg_stat_activity where datname = current_database() and wait_event = 'advisory'")

	commit()
	if err := <-settled; err != nil {
		t.Fatal(err)
	}
	x.expectState("a1 a2")
	x.expect([]string{"a1", "a2"}, Touched, Touched)
}

func TestInvisibleRowDefersItsKeyAndRemovedRowDoesNot(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable, checkpoint.Mark)
	writer := x.db.Connect(t)
	x.exec(writer, "begin")
	x.insert(writer, "a1")
	x.insert(x.app, "a2", "b1", "b2")
	x.orderByInitial()
	x.exec(x.app, `delete from "Outbox events" where aggregate_id = 'b1'`)
	x.expect([]string{"a1", "a2", "b1", "b2"}, Invisible, Locked, Removed, Touched)
	x.exec(writer, "commit")
	x.expect([]string{"a1", "a2"}, Touched, Touched)
}

func TestDeadLettersAreSettledInKeyOrder(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable+deadLetterTable, checkpoint.Mark)
	all := []string{"a1", "a2", "b1", "b2"}
	x.insert(x.app, all...)
	x.orderByInitial()
	release := x.holdLocks(`select from "Outbox events" where aggregate_id in ('a1', 'b1') for update`)
	x.deadLetter("a1", "a2", "b2")

	for range 2 {
		x.expect(all, Locked, Locked, Locked, Locked)
	}
	x.expectDeadLetters("a1 a2") // not b2: after a crash it would block the older, pending b1
	release()
	x.expect(all, Touched, Touched, Touched, Touched)
	x.expectDeadLetters("a1 a2 b2")
}

func TestPolledRowThatWasRemovedDoesNotBlockLaterDeadLetters(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable+deadLetterTable, checkpoint.Mark)
	x.insert(x.app, "a", "b")
	x.rows["a"] = checkpoint.Pending{Row: x.rows["a"].Row}
	x.exec(x.app, `delete from "Outbox events" where aggregate_id = 'a'`)
	x.deadLetter("a", "b")
	x.expect([]string{"a", "b"}, RowGone, Locked)
	x.expect([]string{"b"}, Touched)
	x.expectDeadLetters("b")
}
