package settle

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/postgres/statement"
	"walrelay/test/harness"
)

// countedTable has a function for the mark. It counts the rows that a range or a lookup tries to mark, even if that is rolled back.
const countedTable = `create table "Outbox events" (
	seq bigint generated always as identity, uid uuid not null default gen_random_uuid(),
	aggregate_id text not null, payload jsonb, "sent at" timestamptz);
	create index on "Outbox events" (seq);
	create index polls on "Outbox events" (seq) where "sent at" is null;
	create sequence tried;
	create function count_tried() returns timestamptz language plpgsql as $$ begin
		perform nextval('public.tried') where current_query() ~ 'by (range|lookup)';
		assert current_query() !~ 'by (range|lookup)' or current_setting('test.refuses', true) is distinct from 'on';
		return now();
	end $$`

// withRanges empties a countedTable, and inserts rows for a new settler that tries every batch as a range.
func (tbl *table) withRanges(after checkpoint.AfterPublish, names ...string) {
	tbl.t.Helper()
	target := TimestampTarget(testTable, testColumns, after)
	target.Keys.ID.Type = cmp.Or(tbl.idType, target.Keys.ID.Type)
	target.MinRangeRows = 1
	target.Mark = `"sent at" = public.count_tried()`
	tbl.restart(target)
	tbl.exec(tbl.app, "alter sequence tried restart")
	tbl.insert(tbl.app, names...)
	tbl.orderByInitial()
}

// eachSearch runs a test for the range, and for the lookup, which ids of any other type get.
func (tbl *table) eachSearch(test func()) {
	tbl.t.Helper()
	for _, tbl.idType = range []string{"bigint", "numeric"} {
		tbl.t.Log("the ids are", tbl.idType)
		test()
	}
}

func (tbl *table) expectTried(want int) {
	tbl.t.Helper()
	if got := tbl.db.Text(tbl.t, "select case when is_called then last_value else 0 end from tried"); got != fmt.Sprint(want) {
		tbl.t.Errorf("the range statement has tried %s rows, want %d", got, want)
	}
}

// expectRange checks whether the range statement has settled the last batch.
func (tbl *table) expectRange(want bool) {
	tbl.t.Helper()
	if r := &tbl.settler.ranges; (r.ready && r.backoff == 0) != want {
		tbl.t.Errorf("settled as a range: got %t, want %t", !want, want)
	}
}

func TestRangeSettlesOnlyItsBatch(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		x := newTable(t, server, countedTable, checkpoint.Mark)
		x.eachSearch(func() {
			for after, want := range map[checkpoint.AfterPublish]string{checkpoint.Mark: "a b+ c d e+ f+ g", checkpoint.Delete: "a c d g"} {
				x.withRanges(after, "a", "b", "c", "d", "e", "f", "g")

				// The nil UUID fills the array's gaps, but is also a valid event id. A locked row outside the batch does not matter.
				x.exec(x.app, `update "Outbox events" set uid = '00000000-0000-0000-0000-000000000000' where aggregate_id = 'c'`)
				release := x.holdLocks(`select from "Outbox events" where aggregate_id = 'd' for update`)
				x.expect([]string{"f", "b", "e"}, Touched, Touched, Touched)
				x.expectState(want)
				x.expectRange(true)
				release()
			}
		})
	})
}

func TestRangeLeavesOtherOutcomesToTheGeneralStatement(t *testing.T) {
	x := newTable(t, harness.Postgres(t), countedTable, checkpoint.Mark)
	x.eachSearch(func() {
		all := []string{"a1", "a2", "a3"}
		for _, c := range []struct {
			change, state string
			want          []Outcome
		}{
			{`update "Outbox events" set uid = gen_random_uuid() where aggregate_id = 'a2'`, "a1+ a2 a3+", []Outcome{Touched, Removed, Touched}},
			{`update "Outbox events" set "sent at" = now() where aggregate_id = 'a2'`, "a1+ a2+ a3+", []Outcome{Touched, Marked, Touched}},
			{`delete from "Outbox events" where aggregate_id = 'a2'`, "a1+ a3+", []Outcome{Touched, Removed, Touched}},
			{`delete from "Outbox events" where aggregate_id = 'a2';
		  insert into "Outbox events" overriding system value select * from "Outbox events" where aggregate_id = 'a1'`,
				"a1+ a1+ a3+", []Outcome{Touched, Removed, Touched}},
		} {
			x.withRanges(checkpoint.Mark, all...)
			x.db.Exec(t, c.change)
			x.expect(all, c.want...)
			x.expectState(c.state)
			x.expectTried(0)
		}

		x.withRanges(checkpoint.Mark, all...)
		release := x.holdLocks(`select from "Outbox events" where aggregate_id = 'a2' for update`)
		x.expect(all, Touched, Locked, Locked)
		x.expectTried(0)
		release()

		x.withRanges(checkpoint.Mark, "a1")
		x.expect([]string{"a1", "a1"}, Touched, Touched)
		x.expectTried(0)
	})
}

// The service gets a lock between the statement's two scans, or between the second scan and the change of the row.
func TestRangeIsUndoneIfARowIsLockedDuringIt(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		x := newTable(t, server, countedTable+`;
			create function pause_at(row_name text, at_row text) returns timestamptz language plpgsql as $$ begin
				while row_name = at_row and not pg_try_advisory_xact_lock_shared(1) loop perform pg_sleep(0.001); end loop;
				return now();
			end $$`, checkpoint.Mark)

		x.eachSearch(func() {
			for _, at := range []string{"a1", "a2"} {
				x.withRanges(checkpoint.Mark, "a1", "a2", "a3")
				want := "a1+ a2 a3"
				if x.settler.Keys.IsCompact() { // a lookup does not start if a row has a twin
					x.exec(x.app, `insert into "Outbox events" overriding system value select seq, uid, 'twin' from "Outbox events" where aggregate_id = 'a3'`)
					want += " twin"
				}
				x.settler.Mark = `"sent at" = public.pause_at(o.aggregate_id, '` + at + `')`
				must(t, x.settler.Prepare(t.Context()))
				x.exec(x.settler.conn, "set lock_timeout = 0")

				resume := x.holdLocks("select pg_advisory_xact_lock(1)")
				var outcomes []Outcome
				settled := make(chan error, 1)
				go func() {
					var err error
					outcomes, err = x.settler.Settle(t.Context(), x.pending("a1", "a2", "a3"), nil)
					settled <- err
				}()
				x.db.Eventually(t.Context(), t, "1", "select count(*) from pg_stat_activity where datname = current_database() and wait_event = 'PgSleep'")

				release := x.holdLocks(`select from "Outbox events" where aggregate_id = 'a2' for update`)
				resume()
				select {
				case err := <-settled:
					must(t, err)
				case <-time.After(30 * time.Second):
					t.Fatalf("pause at %s: the statement waits for the locked row", at)
				}

				if want := []Outcome{Touched, Locked, Locked}; !slices.Equal(outcomes, want) {
					t.Errorf("pause at %s: the rows are %v, want %v", at, outcomes, want)
				}
				x.expectState(want)
				release()
			}
		})
	})
}

func TestRangeIsNotUsedWhereItCouldDoHarm(t *testing.T) {
	x := newTable(t, harness.Postgres(t), countedTable, checkpoint.Mark)
	x.eachSearch(func() {
		for name, change := range map[string]func(*Settler){
			"no B-tree":           func(s *Settler) { s.MinRangeRows = 0 },
			"a small batch":       func(s *Settler) { s.MinRangeRows = 3 },
			"unchecked keys":      func(s *Settler) { s.RequireUnique = true },
			"reusable ids":        func(s *Settler) { s.Generation = "0" },
			"daily partitions":    func(s *Settler) { s.PartitionedBy = "sent at" },
			"a transaction block": func(s *Settler) { x.exec(s.conn, "begin") },
			"a shared connection": func(s *Settler) { s.conn = x.db.Connect(t); statement.Share(s.conn) },
		} {
			t.Log(name)
			x.settler.conn = x.db.Connect(t)
			x.withRanges(checkpoint.Mark, "a", "b")
			change(x.settler)
			x.expect([]string{"a", "b"}, Touched, Touched)
			x.exec(x.settler.conn, "commit")
			x.expectTried(0)
		}

		x.settler.conn = x.db.Connect(t)
		x.withRanges(checkpoint.Mark, "a")
		x.settler.Guard = failingGuard
		x.expectError("table was renamed", "a")
		x.expectState("a")
	})
}

func TestRangeNeedsCloseIntegerIDs(t *testing.T) {
	for _, c := range []struct {
		first, second checkpoint.Row
		want          bool
	}{
		{checkpoint.Row{RowID: 4}, checkpoint.Row{RowID: -3}, true},
		{checkpoint.Row{RowID: 5}, checkpoint.Row{RowID: -3}, false},
		{checkpoint.Row{RowID: math.MaxInt64}, checkpoint.Row{RowID: math.MaxInt64 - 1}, true},
		{checkpoint.Row{RowID: math.MaxInt64}, checkpoint.Row{RowID: math.MinInt64}, false},
		{checkpoint.Row{RowID: 1}, checkpoint.Row{Text: "2\x00"}, false},
	} {
		var r rangeStatement
		if _, got := r.encode([]checkpoint.Pending{{Row: c.first}, {Row: c.second}}); got != c.want {
			t.Errorf("%+v and %+v: got %t, want %t", c.first, c.second, got, c.want)
		}
	}
}

// A trigger would run with the short lock_timeout, and lose its write if it catches errors.
func TestRangeAvoidsTriggers(t *testing.T) {
	x := newTable(t, harness.Postgres(t), `create function idle() returns trigger language plpgsql as 'begin return new; end';`+plainTable, checkpoint.Mark)
	for _, c := range []struct {
		table, trigger string
		after          checkpoint.AfterPublish
		want           bool
	}{
		{partitionedTable, `after insert on "Outbox events"`, checkpoint.Mark, true},
		{plainTable, `after update on "Outbox events" for each row`, checkpoint.Mark, false},
		{plainTable, `after delete on "Outbox events"`, checkpoint.Delete, false},
		{partitionedTable, `before insert on part_b for each row`, checkpoint.Mark, false}, // a mark can move its row
		{plainTable + `; create table child () inherits ("Outbox events"); create table grandchild () inherits (child)`,
			`after update on grandchild for each row`, checkpoint.Mark, false},
	} {
		t.Log(c.trigger)
		x.recreate(c.table, c.after)
		x.settler.MinRangeRows = 1
		x.insert(x.app, "a", "b")
		x.expect([]string{"a"}, Touched)
		x.expectRange(true)

		x.exec(x.app, "create trigger added "+c.trigger+" execute function idle()")
		x.expect([]string{"b"}, Touched)
		x.expectRange(c.want)
	}
}

func TestFailingRangeIsTriedLessOften(t *testing.T) {
	x := newTable(t, harness.Postgres(t), countedTable, checkpoint.Mark)
	x.exec(x.settler.conn, "set test.refuses = on")

	all := names(20)
	x.withRanges(checkpoint.Mark, all...)
	for _, name := range all[:15] {
		x.expect([]string{name}, Touched)
	}
	x.expectTried(4) // batches 1, 2, 4 and 8

	x.exec(x.settler.conn, "set test.refuses = off")
	for _, name := range all[15:] {
		x.expect([]string{name}, Touched)
	}
	x.expectTried(4 + 5)
}

// The plan is made for the empty table, and stays in use as that grows.
func TestRangeScansTheIndexOfIDs(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		for _, ddl := range []string{plainTable, partitionedTable, strings.Replace(plainTable, "seq bigint", "seq integer", 1)} {
			x := newTable(t, server, ddl, checkpoint.Mark)
			x.settler.MinRangeRows = 1
			x.insert(x.app, "a")
			x.setRole(`select, update ("sent at")`)
			x.expect([]string{"a"}, Touched)
			x.expectRange(true)

			plan := x.explain("%/* by range */%", `1, 1, '\x01', array[]::uuid[], 1`)
			scans := strings.Count(plan, "Index Scan") - strings.Count(plan, "Index Scan using pg_") - strings.Count(plan, "Index Scan on pg_")
			if scans < 2 || strings.Count(plan, "Index Cond: ((seq >= $1) AND (seq <= $2))") != scans || strings.Contains(plan, "Seq Scan") {
				t.Errorf("the plan reads more than the range:\n%s", plan)
			}
		}
	})
}
