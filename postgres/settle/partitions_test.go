package settle

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/test/harness"
)

// dailyTable has a partition for each of the 20 days before 2026-02-01, and an index that the hint must not attract.
const dailyTable = `create table "Outbox events" (
	seq bigint generated always as identity, uid uuid not null default gen_random_uuid(), aggregate_id text not null, payload jsonb,
	"sent at" timestamptz, "made at" %s default '2026-01-31 12:00') partition by range ("made at");
	create index on "Outbox events" (seq);
	create index by_time on "Outbox events" ("made at");
	create table rest partition of "Outbox events" default;
	set timezone = 'UTC';
	do $$ begin for n in 12..31 loop
		execute format('create table day%%s partition of "Outbox events" for values from (%%L) to (%%L)', n, make_date(2026, 1, n), make_date(2026, 1, n) + 1);
	end loop; end $$`

func january(day int) checkpoint.DayHint {
	return checkpoint.DayOf(time.Date(2026, 1, day, 12, 0, 0, 0, time.UTC))
}

func (tbl *table) recreateDaily(timeType string, after checkpoint.AfterPublish) {
	tbl.t.Helper()
	tbl.recreate(fmt.Sprintf(dailyTable, timeType), after)
	tbl.settler.PartitionedBy = "made at"
	tbl.settler.ByID = true
}

// insertHinted inserts rows of one key on the last day, with that day as their hint.
func (tbl *table) insertHinted(key checkpoint.KeyHash, names ...string) {
	tbl.t.Helper()
	tbl.insert(tbl.app, names...)
	for _, name := range names {
		p := tbl.rows[name]
		p.Key = key
		p.Day = january(31)
		tbl.rows[name] = p
	}
}

// searches returns the number of scans that f makes on the settler's connection.
func (tbl *table) searches(f func()) int {
	tbl.t.Helper()
	count := func() (n int) {
		const sql = `select sum(pg_stat_get_xact_numscans(oid)) from pg_class where relnamespace = 'public'::regnamespace`
		must(tbl.t, tbl.settler.conn.QueryRow(tbl.t.Context(), sql).Scan(&n))
		return n
	}

	tbl.exec(tbl.settler.conn, "begin")
	defer tbl.exec(tbl.settler.conn, "commit")

	before := count()
	f()
	return count() - before
}

func TestSettleSearchesOnlyTheDaysOfItsRows(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		x := newTable(t, server, plainTable, checkpoint.Mark)
		for _, timeType := range []string{"timestamptz", "timestamp"} {
			x.recreateDaily(timeType, checkpoint.Mark)
			x.insertHinted(1, "first")
			x.expect([]string{"first"}, Touched)
			if plan := x.plan(); strings.Contains(plan, "made at_idx") || strings.Contains(plan, "day30") || strings.Contains(plan, " rest") {
				t.Errorf("%s: the plan uses another partition, or the index on the time:\n%s", timeType, plan)
			}

			// A backlog of five days, in which one row was deleted.
			result, err := x.app.Query(t.Context(), `insert into "Outbox events" (aggregate_id, "made at")
				select 'backlog', '2026-01-20 12:00'::timestamp + n / 300 * interval '1 day' from generate_series(0, 1499) n returning seq, uid::text`)
			must(t, err)
			var rows []checkpoint.Pending
			must(t, x.settler.Keys.Scan(result, func(row checkpoint.Row) error {
				rows = append(rows, checkpoint.Pending{Row: row, Key: checkpoint.KeyHash(len(rows)%100 + 1), Day: january(20 + len(rows)/300)})
				return nil
			}))
			x.exec(x.app, `delete from "Outbox events" where seq = $1`, rows[700].Row.RowID)

			var got []Outcome
			searches := x.searches(func() { got, err = x.settler.Settle(t.Context(), rows, nil) })
			must(t, err)

			want := slices.Repeat([]Outcome{Touched}, len(rows))
			want[700] = Removed
			if !slices.Equal(got, want) || searches < len(rows) || searches > 2*len(rows) {
				t.Errorf("%s: %d searches for %d rows, with the outcomes %v", timeType, searches, len(rows), slices.Compact(got))
			}

			var statements int
			const count = `select count(*) from pg_prepared_statements where statement like '/* walrelay:settle */%'`
			must(t, x.settler.conn.QueryRow(t.Context(), count).Scan(&statements))
			if statements != 2 {
				t.Errorf("%s: %d statements remain prepared, want 2", timeType, statements)
			}
		}
	})
}

func TestWrongHintChangesNoOutcome(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		x := newTable(t, server, plainTable, checkpoint.Mark)
		for after, states := range map[checkpoint.AfterPublish][2]string{
			checkpoint.Mark:   {"a1 a2 a3 b1+ b2+ b3+ c1 c2 loose+ plain+", "a1+ a2+ a3+ b1+ b2+ b3+ c1+ c2+ loose+ plain+"},
			checkpoint.Delete: {"a1 a2 a3 c1 c2", ""},
		} {
			x.recreateDaily("timestamptz", after)
			x.insertHinted(1, "a1", "a2", "a3")
			x.insertHinted(2, "b1", "b2", "b3")
			x.insertHinted(3, "c1", "c2")
			x.insertHinted(0, "plain", "loose", "gone")
			x.exec(x.app, `update "Outbox events" set "made at" = '2026-01-15' where aggregate_id in ('a2', 'c1', 'loose')`)
			x.exec(x.app, `update "Outbox events" set "made at" = null where aggregate_id = 'b2'`)
			x.exec(x.app, `delete from "Outbox events" where aggregate_id = 'gone'`)
			release := x.holdLocks(`select from "Outbox events" where aggregate_id in ('a1', 'c1') for update`)

			x.expect([]string{"plain", "loose", "gone"}, Touched, Touched, Removed)
			x.expect([]string{"a1", "b1", "c1", "a2", "b2", "c2", "a3", "b3"}, Locked, Touched, Locked, Locked, Touched, Locked, Locked, Touched)
			if got := x.state(); got != states[0] {
				t.Errorf("%s: the table has %q, want %q", after, got, states[0])
			}

			release()
			x.settler.Reset()
			x.expect([]string{"a1", "c1", "a2", "c2", "a3"}, Touched, Touched, Touched, Touched, Touched)
			if got := x.state(); got != states[1] {
				t.Errorf("%s: the table has %q, want %q", after, got, states[1])
			}
		}
	})
}

// A locked row defers the rows of its key in the later parts of its batch.
func TestOrderHoldsAcrossDays(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable, checkpoint.Mark)
	x.recreateDaily("timestamptz", checkpoint.Mark)
	x.insertHinted(1, "older", "newer")
	x.insertHinted(2, names(partRows)...)
	x.exec(x.app, `update "Outbox events" set "made at" = '2026-01-30 12:00' where aggregate_id = 'newer'`)
	newer := x.rows["newer"]
	newer.Day = january(30)
	x.rows["newer"] = newer
	defer x.holdLocks(`select from "Outbox events" where aggregate_id = 'older' for update`)()

	all := slices.Concat([]string{"older"}, names(partRows), []string{"newer"})
	x.expect(all, slices.Concat([]Outcome{Locked}, slices.Repeat([]Outcome{Touched}, partRows), []Outcome{Locked})...)
}

// Preparing the statement for another day waits for a lock on the table.
func TestLockedTableSettlesNoHintedRow(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable, checkpoint.Mark)
	x.recreateDaily("timestamptz", checkpoint.Mark)
	x.insertHinted(1, "a")
	must(t, x.settler.Prepare(t.Context()))
	x.exec(x.settler.conn, "set lock_timeout = '10ms'")

	release := x.holdLocks(`lock table "Outbox events"`)
	x.expect([]string{"a"}, Locked)
	x.expect([]string{"a"}, Locked) // as a retry

	release()
	x.expect([]string{"a"}, Touched)
}

// A backfill can mix the days of a long period. A statement for each part of such a batch would cost more than it saves.
func TestRowsOfManyDaysTakeOneStatement(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable, checkpoint.Mark)
	x.recreateDaily("timestamptz", checkpoint.Mark)
	result, err := x.app.Query(t.Context(), `insert into "Outbox events" (aggregate_id, "made at")
		select 'backfill', '2026-01-31 12:00Z'::timestamptz - n % 300 * interval '24 hours' from generate_series(0, 599) n returning seq, uid::text`)
	must(t, err)
	var rows []checkpoint.Pending
	must(t, x.settler.Keys.Scan(result, func(row checkpoint.Row) error {
		rows = append(rows, checkpoint.Pending{Row: row, Day: january(31 - len(rows)%300)})
		return nil
	}))

	got, err := x.settler.Settle(t.Context(), rows, nil)
	must(t, err)
	if !slices.Equal(got, slices.Repeat([]Outcome{Touched}, len(rows))) {
		t.Errorf("the outcomes are %v, want all rows touched", slices.Compact(got))
	}

	var runs []int
	const count = `select array_agg(generic_plans + custom_plans) from pg_prepared_statements where statement like '/* walrelay:settle */%'`
	must(t, x.settler.conn.QueryRow(t.Context(), count).Scan(&runs))
	if !slices.Equal(runs, []int{1}) {
		t.Errorf("the prepared statements have run %v times, want one that has run once", runs)
	}
}
