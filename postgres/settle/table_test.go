package settle

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/test/harness"
)

var minRangeRows = flag.Int("settle.rangerows", 0, "Target.MinRangeRows of the fixture; 1 tries every batch as a range first")

// table is a fixture: an outbox table in its own database, and a settler for it.
type table struct {
	t           testing.TB
	db          *harness.Database
	app         *pgx.Conn // the application's connection
	settler     *Settler
	deadLetters *DeadLetterBuffer
	rows        map[string]checkpoint.Pending // by aggregate id
	idType      string                        // that withRanges gives to the settler
}

// These names differ from the defaults, and some need quoting.
var (
	testTable   = outbox.Table{Schema: "public", Name: "Outbox events"}
	testColumns = outbox.Columns{ID: "seq", EventID: "uid", PublishedAt: "sent at"}
)

const (
	plainTable = `create table "Outbox events" (
		seq bigint generated always as identity primary key, uid uuid not null default gen_random_uuid() unique,
		aggregate_id text not null, payload jsonb, "sent at" timestamptz);
		create index on "Outbox events" (seq) where "sent at" is null`

	partitionedTable = `create table "Outbox events" (
		seq bigint generated always as identity, uid uuid not null default gen_random_uuid(),
		aggregate_id text not null, payload jsonb, "sent at" timestamptz, primary key (seq, aggregate_id)
		) partition by list (aggregate_id);
		create index on "Outbox events" (seq) where "sent at" is null;
		create table part_a partition of "Outbox events" for values in ('a');
		create table part_b partition of "Outbox events" for values in ('b');
		create table part_rest partition of "Outbox events" default`
)

func newTable(t testing.TB, server *harness.Server, ddl string, after checkpoint.AfterPublish) *table {
	t.Helper()
	db := server.Database(t)
	x := &table{t: t, db: db, app: db.Connect(t)}
	x.recreate(ddl, after)
	return x
}

// recreate replaces the table and the settler. That is cheaper than creating another database.
func (tbl *table) recreate(ddl string, after checkpoint.AfterPublish) {
	tbl.t.Helper()
	tbl.db.Exec(tbl.t, `drop table if exists "Outbox events"; `+ddl)
	tbl.rows = map[string]checkpoint.Pending{}
	tbl.settler = NewSettler(tbl.db.Connect(tbl.t), TimestampTarget(testTable, testColumns, after), tbl.deadLetters)
	tbl.settler.MinRangeRows = *minRangeRows
}

// pausingOpen is a Target.Open that makes the general statement wait for advisory lock 1, after it has taken its
// snapshot and before it locks the first row.
func pausingOpen(row string) string {
	return row + `."sent at" is null and (current_query() not like '%skip ' || 'locked%' or pg_advisory_xact_lock_shared(1)::text = '')`
}

func (tbl *table) exec(conn *pgx.Conn, sql string, args ...any) {
	tbl.t.Helper()
	if _, err := conn.Exec(tbl.t.Context(), sql, args...); err != nil {
		tbl.t.Fatalf("%s: %v", sql, err)
	}
}

// insert inserts one row per name, in the connection's current transaction if it has one.
func (tbl *table) insert(conn *pgx.Conn, names ...string) {
	tbl.t.Helper()
	for _, name := range names {
		p := checkpoint.Pending{Token: uint64(len(tbl.rows) + 1)}
		var event [16]byte
		var xid int64
		err := conn.QueryRow(tbl.t.Context(), `insert into "Outbox events" (aggregate_id, payload) values ($1, '{}')
			returning seq, uid, pg_current_xact_id()::text::bigint`, name).Scan(&p.Row.RowID, &event, &xid)
		if err != nil {
			tbl.t.Fatal(err)
		}

		p.Row.EventID = event
		if keys := tbl.settler.Keys; !keys.IsCompact() {
			p.Row = keys.Row(p.Row.Keys())
		}
		p.XID = uint32(xid)
		tbl.rows[name] = p
	}
}

func (tbl *table) pending(names ...string) (pending []checkpoint.Pending) {
	for _, name := range names {
		pending = append(pending, tbl.rows[name])
	}
	return pending
}

// settle settles the named rows and returns their outcomes.
func (tbl *table) settle(names ...string) []Outcome {
	tbl.t.Helper()
	ctx, cancel := context.WithTimeout(tbl.t.Context(), 10*time.Second)
	defer cancel()
	out, err := tbl.settler.Settle(ctx, tbl.pending(names...), nil)
	if err != nil {
		tbl.t.Fatal(err)
	}
	return out
}

func (tbl *table) expect(names []string, want ...Outcome) {
	tbl.t.Helper()
	if got := tbl.settle(names...); !slices.Equal(got, want) {
		tbl.t.Errorf("rows %v are %v, want %v", names, got, want)
	}
}

// state returns the sorted names of the table's rows, with "+" after those that are marked.
func (tbl *table) state() string {
	tbl.t.Helper()
	return tbl.db.Text(tbl.t, `select coalesce(string_agg(aggregate_id || case when "sent at" is null then '' else '+' end, ' '
		order by aggregate_id), '') from "Outbox events"`)
}

// holdLocks runs the statement in another transaction, which keeps its locks until release.
func (tbl *table) holdLocks(sql string) (release func()) {
	tbl.t.Helper()
	conn := tbl.db.Connect(tbl.t)
	tbl.exec(conn, "begin")
	tbl.exec(conn, sql)
	return func() { tbl.exec(conn, "commit") }
}

func names(n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprintf("row%05d", i))
	}
	return names
}
