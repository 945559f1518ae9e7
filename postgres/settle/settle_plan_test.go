package settle

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/checkpoint"
	"walrelay/test/harness"
)

func pid(n uint32) string { return strconv.FormatUint(uint64(n), 10) }

// A plan made for the empty table must still use indexes after the table grows without ANALYZE.
func TestSettleStaysOnIndexes(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		x := newTable(t, server, plainTable, checkpoint.Mark)
		for _, after := range []checkpoint.AfterPublish{checkpoint.Mark, checkpoint.Delete} {
			for name, ddl := range map[string]string{"plain": plainTable, "partitioned": partitionedTable} {
				x.recreate(ddl, after)
				x.rows["none"] = checkpoint.Pending{}
				x.expect([]string{"none"}, Removed)

				x.exec(x.app, `insert into "Outbox events" (aggregate_id, payload) select n::text, '{}' from generate_series(1, 5000) n`)
				plan := x.plan()
				if strings.Contains(plan, "Seq Scan") || strings.Contains(plan, "Hash Join") || strings.Contains(plan, "Merge Join") {
					t.Errorf("%s, %s table: the plan does not use index lookups:\n%s", after, name, plan)
				}
				x.insert(x.app, "a")
				x.expect([]string{"a"}, Touched)
			}
		}
	})
}

// With uuid ids the polling index does not contain the id. It looks cheap if it was empty during
// ANALYZE, but each lookup through it would scan the whole backlog.
func TestSettleAvoidsPollingIndex(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		x := newTable(t, server, `create table "Outbox events" (
			uid uuid primary key default gen_random_uuid(), aggregate_id text not null, created_at timestamptz not null default now(), "sent at" timestamptz);
			create index polls on "Outbox events" (created_at) where "sent at" is null`, checkpoint.Mark)

		x.settler.Keys = Keys{Key{Name: "uid", Type: "uuid"}, Key{Name: "uid", Type: "uuid"}}
		x.exec(x.app, `insert into "Outbox events" (aggregate_id, "sent at") select n::text, now() from generate_series(1, 5000) n`)
		x.exec(x.app, `vacuum analyze "Outbox events"`)
		if err := x.settler.Prepare(t.Context()); err != nil {
			t.Fatal(err)
		}
		if plan := x.plan(); strings.Contains(plan, "polls") {
			t.Errorf("the plan uses the polling index:\n%s", plan)
		}
	})
}

// On an empty table the planner may choose the index of random event ids, in which a lookup on a
// cold page costs as much as the update itself.
func TestSettlePrefersRowIDIndex(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		x := newTable(t, server, plainTable, checkpoint.Mark)
		for _, ddl := range []string{plainTable, partitionedTable} {
			x.recreate(ddl, checkpoint.Mark)
			x.settler.ByID = true
			x.insert(x.app, "a")
			x.expect([]string{"a"}, Touched)
			if plan := x.plan(); strings.Contains(plan, "Index Cond: (uid") || !strings.Contains(plan, "Index Cond: (seq") {
				t.Errorf("rows are looked up by their event ids:\n%s", plan)
			}
		}
	})
}

// plan returns the EXPLAIN output of the general settle statement.
func (tbl *table) plan() string {
	tbl.t.Helper()
	id, _ := tbl.settler.Keys.types()
	return tbl.explain("%/* walrelay:settle */%skip locked%", fmt.Sprintf("array[]::%s[], array[]::uuid[], true", id))
}

// explain returns the plan of the latest prepared statement that matches a LIKE pattern.
func (tbl *table) explain(pattern, args string) string {
	tbl.t.Helper()
	var name string
	const latest = "select name from pg_prepared_statements where statement like $1 order by prepare_time desc limit 1"
	must(tbl.t, tbl.settler.conn.QueryRow(tbl.t.Context(), latest, pattern).Scan(&name))

	rows, err := tbl.settler.conn.Query(tbl.t.Context(), fmt.Sprintf(`explain execute "%s" (%s)`, name, args), pgx.QueryExecModeSimpleProtocol)
	if err != nil {
		tbl.t.Fatal(err)
	}

	lines, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		tbl.t.Fatal(err)
	}
	return strings.Join(lines, "\n")
}

// Settling needs only SELECT, UPDATE on one column and, in delete mode, DELETE.
func TestSettleWithLeastPrivilege(t *testing.T) {
	for after, privileges := range map[checkpoint.AfterPublish]string{
		checkpoint.Mark:   `select, update ("sent at")`,
		checkpoint.Delete: `select, update ("sent at"), delete`,
	} {
		x := newTable(t, harness.Postgres(t), plainTable, after)
		x.insert(x.app, "a")
		x.setRole(privileges)
		x.expect([]string{"a"}, Touched)
	}
}

// A row hidden by row-level security must not be mistaken for a deleted row.
func TestSettleFailsIfPolicyHidesRows(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable, checkpoint.Mark)
	x.insert(x.app, "a")
	x.exec(x.app, `alter table "Outbox events" enable row level security`)
	x.setRole("select, update")
	_, err := x.settler.Settle(t.Context(), x.pending("a"), nil)
	var pgErr *pgconn.PgError
	if !errors.As(err, &pgErr) || pgErr.Code != "42501" {
		t.Errorf("got %v, want a permission error", err)
	}
	if got := x.state(); got != "a" {
		t.Errorf("the table has %q", got)
	}
}

// setRole switches the settler's connection to a new role with only these table privileges.
func (tbl *table) setRole(privileges string) {
	tbl.t.Helper()
	role := pgx.Identifier{tbl.db.Name + "_role"}.Sanitize()
	tbl.exec(tbl.app, "create role "+role)

	tbl.t.Cleanup(func() { // roles outlive the database
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		conn, err := pgx.Connect(ctx, tbl.db.URL())
		if err != nil {
			tbl.t.Error(err)
			return
		}
		defer conn.Close(ctx)
		if _, err := conn.Exec(ctx, "drop owned by "+role); err != nil {
			tbl.t.Error(err)
		}
		if _, err := conn.Exec(ctx, "drop role "+role); err != nil {
			tbl.t.Error(err)
		}
	})
	tbl.exec(tbl.app, "grant "+privileges+` on "Outbox events" to `+role)
	tbl.exec(tbl.settler.conn, "set role "+role)
}

func TestVisibleInSnapshot(t *testing.T) {
	const epoch = 1 << 32
	for _, c := range []struct {
		name     string
		xid      uint32
		snapshot string
		want     bool
	}{
		{"below xmin", 99, "100:110:100,105", true},
		{"running", 105, "100:110:100,105", false},
		{"ended before the snapshot", 104, "100:110:100,105", true},
		{"at xmax", 110, "100:110:100,105", false},
		{"none is running", 109, "110:110:", true},
		{"in the second epoch", 4, "4294967300:4294967302:4294967300", false},
		{"of the first epoch, seen from the second", epoch - 5, "4294967300:4294967302:4294967300", true},
		{"running since the first epoch", epoch - 5, "4294967291:4294967302:4294967291", false},
		{"of the second epoch, seen from the first", 3, "4294967290:4294967295:", false},
	} {
		snapshot, err := checkpoint.ParseSnapshot(c.snapshot)
		got := snapshot.Sees(c.xid)
		if err != nil || got != c.want {
			t.Errorf("%s: %v, %v, want %v", c.name, got, err, c.want)
		}
	}

	for _, malformed := range []string{"", "1:2", "a:2:", "1:b:", "1:5:x"} {
		if _, err := checkpoint.ParseSnapshot(malformed); err == nil {
			t.Errorf("malformed snapshot %q was accepted", malformed)
		}
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
