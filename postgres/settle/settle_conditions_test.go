package settle

import (
	"strings"
	"testing"

	"walrelay/checkpoint"
	"walrelay/test/harness"
)

// failingGuard is a Subject.Guard for a table whose name has become that of another.
const failingGuard = ` AND (SELECT CASE to_regclass('other')::oid WHEN 1::oid THEN 'true' ELSE 'table was renamed' END::boolean)`

// onlyID identifies rows by their id alone.
var onlyID = Keys{ID: Key{Name: "seq", Type: "bigint"}, SecondaryKey: Key{Name: "seq", Type: "bigint"}}

// restart empties the outbox, and replaces the settler on its connection.
func (tbl *table) restart(target Target) {
	tbl.t.Helper()
	tbl.exec(tbl.app, `delete from "Outbox events"`)
	tbl.rows = map[string]checkpoint.Pending{}
	tbl.settler = NewSettler(tbl.settler.conn, target, tbl.deadLetters)
}

func (tbl *table) expectError(want string, names ...string) {
	tbl.t.Helper()
	if _, err := tbl.settler.Settle(tbl.t.Context(), tbl.pending(names...), nil); err == nil || !strings.Contains(err.Error(), want) {
		tbl.t.Errorf("got the error %v, want %q", err, want)
	}
}

func TestRowsThatAreSettled(t *testing.T) {
	x := newTable(t, harness.Postgres(t), partitionedTable, checkpoint.Mark)
	usual := x.settler.Target

	// Each of the two keys alone also matches a row that has not been published.
	x.insert(x.app, "a", "b", "c")
	x.exec(x.app, `update "Outbox events" set uid = (select uid from part_a) where aggregate_id = 'b'`)
	gone := x.rows["a"]
	gone.Row.EventID[0]++
	x.rows["gone"] = gone
	x.expect([]string{"gone", "a"}, Removed, Touched)
	x.expectState("a+ b c")

	// A row that stays locked does not hold up the retry of another key.
	x.restart(usual)
	x.insert(x.app, "a", "b")
	x.orderByInitial()
	release := x.holdLocks(`select from "Outbox events" for update`)
	x.expect([]string{"a", "b"}, Locked, Locked)
	release()
	release = x.holdLocks(`select from part_a for update`)
	x.expect([]string{"a", "b"}, Locked, Touched)
	release()

	unique := usual
	unique.RequireUnique = true
	x.restart(unique)
	x.insert(x.app, "a")
	x.exec(x.app, `insert into "Outbox events" (seq, uid, aggregate_id) overriding system value select seq, uid, 'twin' from part_a`)
	x.expectError("SQLSTATE 21000", "a")
	x.exec(x.app, `update "Outbox events" set "sent at" = now() where aggregate_id = 'twin'`)
	x.expect([]string{"a"}, Touched)

	guarded := usual
	guarded.Guard = failingGuard
	x.restart(guarded)
	x.insert(x.app, "a")
	x.expectError("table was renamed", "a")
}

// After a restart of the ids, a row is settled only for an event of this generation, or of the transaction that wrote the row.
func TestSettlingWithRestartedIDs(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable, checkpoint.Mark)
	target := x.settler.Target
	target.Keys = onlyID
	target.Generation = "5"
	x.restart(target)

	x.insert(x.app, "current", "written", "new", "reused", "k1", "k2")
	event := func(row string, generation checkpoint.Generation, xid uint32) checkpoint.Pending {
		id := x.rows[row].Row.ID()
		return checkpoint.Pending{Row: onlyID.Row(id, id).WithOrigin(generation, xid), XID: xid}
	}
	x.rows = map[string]checkpoint.Pending{
		"current": event("current", 5, 0),
		"written": event("written", 4, x.rows["written"].XID),
		"old":     event("new", 4, 0),
		"first":   event("reused", 4, 0),
		"second":  event("reused", 5, 0),
		"k1":      event("k1", 5, 0),
		"k2":      event("k2", 5, 0),
	}
	x.expect([]string{"current", "written", "old", "first", "second"}, Touched, Touched, Removed, Removed, Touched)

	x.orderByInitial()
	defer x.holdLocks(`select from "Outbox events" where aggregate_id = 'k1' for update`)()
	x.expect([]string{"k1", "k2"}, Locked, Locked)
	x.expectState("current+ k1 k2 new reused+ written+")
}

// The statement's snapshot lacks the new version of a row, but has a row with the same ctid in another partition.
func TestRowUpdatedInAPartitionDefersItsKey(t *testing.T) {
	x := newTable(t, harness.Postgres(t), partitionedTable, checkpoint.Mark)
	x.insert(x.app, "a", "a2", "a3")
	x.orderByInitial()

	x.settler.Open = pausingOpen
	if err := x.settler.Prepare(t.Context()); err != nil {
		t.Fatal(err)
	}
	x.exec(x.settler.conn, "set lock_timeout = 0")

	commit := x.holdLocks(`update part_a set payload = '1' returning pg_advisory_xact_lock(1)`)
	settled := make(chan error, 1)
	go func() {
		_, err := x.settler.Settle(t.Context(), x.pending("a", "a2"), nil)
		settled <- err
	}()
	x.db.Eventually(t.Context(), t, "1", "select count(*) from pg_stat_activity where datname = current_database() and wait_event = 'advisory'")

	commit()
	if err := <-settled; err != nil {
		t.Fatal(err)
	}
	x.expectState("a a2 a3")
}
