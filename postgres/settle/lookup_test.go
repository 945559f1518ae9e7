package settle

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/test/harness"
)

// withLookups replaces the table, and the settler with one that tries every batch as a lookup.
func (tbl *table) withLookups(ddl string) {
	tbl.t.Helper()
	tbl.recreate(ddl, checkpoint.Mark)
	tbl.settler.Keys.ID.Type = "numeric"
	tbl.settler.MinRangeRows = 1
}

func TestLookupLeavesTwinsToTheGeneralStatement(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable, checkpoint.Mark)
	x.withLookups(countedTable)
	x.insert(x.app, "a", "b")
	x.exec(x.app, `insert into "Outbox events" overriding system value select seq, uid, 'twin' from "Outbox events" where aggregate_id = 'a'`)

	x.expect([]string{"a"}, Touched)
	x.expectState("a+ b twin+")
	x.expectRange(false)
}

// The first rows of two tables have the same ctid.
func TestLookupChangesNoRowOfAnotherTable(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable, checkpoint.Mark)
	x.withLookups(partitionedTable)
	x.insert(x.app, "a", "b")
	x.expect([]string{"a"}, Touched)
	x.expectState("a+ b")

	x.withLookups(plainTable + `; create table child () inherits ("Outbox events")`)
	x.insert(x.app, "a")
	x.exec(x.app, "insert into child (seq, aggregate_id) values (7, 'child')")
	x.expect([]string{"a"}, Touched)
	x.expectState("a+ child")
	x.expectRange(true)
}

func TestLookupAvoidsTriggers(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable, checkpoint.Mark)
	x.withLookups(plainTable + `; create function idle() returns trigger language plpgsql as 'begin return new; end'`)
	x.insert(x.app, "a", "b")
	x.expect([]string{"a"}, Touched)
	x.expectRange(true)

	x.exec(x.app, `create trigger added after update on "Outbox events" for each row execute function idle()`)
	x.expect([]string{"b"}, Touched)
	x.expectRange(false)
}

// The plan is made while no row is pending, so the polling index looks cheap.
func TestLookupOfUUIDsUsesTheirIndex(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		x := newTable(t, server, `create table "Outbox events" (
			id uuid primary key default gen_random_uuid(), uid uuid not null default gen_random_uuid(),
			aggregate_id text not null, created_at timestamptz not null default now(), "sent at" timestamptz);
			create index polls on "Outbox events" (created_at) where "sent at" is null`, checkpoint.Mark)
		x.exec(x.app, `vacuum analyze "Outbox events"`)

		target := x.settler.Target
		target.Keys = Keys{Key{Name: "id", Type: "uuid"}, Key{Name: "uid", Type: "uuid"}}
		target.ByID = true
		target.MinRangeRows = 1
		x.restart(target)
		x.setRole(`select, update ("sent at")`)

		for _, name := range []string{"a", "b", "c"} {
			var id, uid string
			const insert = `insert into "Outbox events" (aggregate_id) values ($1) returning id::text, uid::text`
			must(t, x.app.QueryRow(t.Context(), insert, name).Scan(&id, &uid))
			x.rows[name] = checkpoint.Pending{Row: target.Keys.Row(id, uid)}
		}

		x.expect([]string{"c", "a"}, Touched, Touched)
		x.expectState("a+ b c+")
		x.expectRange(true)

		plan := x.explain("%/* by lookup */%", "array[]::uuid[], array[]::uuid[]")
		if !strings.Contains(plan, "Index Cond: (id = w.id)") || !strings.Contains(plan, "Tid Scan") || strings.Contains(plan, "polls") {
			t.Errorf("the plan reads more than the batch:\n%s", plan)
		}
	})
}

func TestUUIDKeysAreBinaryIfAllAreValid(t *testing.T) {
	const id = "0b000000-0000-4000-8000-000000000001"
	for secondary, want := range map[string]int16{id: pgx.BinaryFormatCode, "": pgx.TextFormatCode} {
		keys := keyArrays{uuids: true}
		rows := []checkpoint.Pending{{Row: checkpoint.Row{Text: id + "\x00" + id}}, {Row: checkpoint.Row{Text: id + "\x00" + secondary}}}
		if _, _, format := keys.encode(rows); format != want {
			t.Errorf("with the secondary key %q, the format is %d, want %d", secondary, format, want)
		}
	}
}
