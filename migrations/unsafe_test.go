package migrations

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/test/harness"
)

// installRelease installs the functions of release 0.4.0, as another migration tool would.
func installRelease(t *testing.T, conn *pgx.Conn, o Options) {
	t.Helper()
	read := func(name string) string {
		source, err := os.ReadFile("testdata/c500494d/" + name + ".sql")
		if err != nil {
			t.Fatal(err)
		}
		return string(source)
	}

	common := placeholders(o)
	producer, _ := appendPlaceholders(o)
	consumer := inboxPlaceholders(inboxTable)
	include := strings.NewReplacer("{{.SearchPath}}\n", read("search_path"), "{{.Batch}}\n", read("append_many"), "{{.Message}}\n", read("message"))
	install := func(name, condition string, own []string) {
		source := include.Replace(filterLines(read(name), map[string]bool{condition: true}))
		exec(t, conn, strings.NewReplacer(slices.Concat(own, common, producer, consumer)...).Replace(source))
	}

	install("append", "rows", nil)
	install("inbox", "rows", []string{"{{.DeadLettersIndex}}", `'inbox_dead_letter_key'`})
	if o.MessagePrefix != "" {
		marker := "-- walrelay: prefix=" + o.MessagePrefix + " slot=" + o.Slot + " slot_prefix="
		install("append", "messages", append([]string{"{{.Marker}}", marker, "{{.MarkerPattern}}", postgres.Literal(prefixPattern),
			"{{.Slot}}", postgres.Literal(o.Slot), "{{.SlotPrefix}}", "''"}, emitPlaceholders(o)...))
	}
}

// newRole returns a connection with a new role, and the role's name.
func newRole(t *testing.T, db *harness.Database, suffix string) (*pgx.Conn, string) {
	t.Helper()
	role := harness.Name(t) + suffix
	conn := db.Connect(t)
	exec(t, conn, `create role `+role+`; set role `+role)
	t.Cleanup(func() { db.DropRole(t, role) })
	return conn, role
}

func expectUnsafe(t *testing.T, conn *pgx.Conn, o Options, want string) {
	t.Helper()
	names, err := UnsafeFunctions(t.Context(), conn, o.Table)
	if got := strings.Join(names, " "); got != want || err != nil {
		t.Fatalf("unsafe functions: %q, %v; want %q", got, err, want)
	}
}

// ownCast defines an id type whose cast to text returns the role that runs it.
const ownCast = `create type pg_temp.id as (n integer);
	create function pg_temp.id_text(pg_temp.id) returns text language sql as 'select current_user::text';
	create cast (pg_temp.id as text) with function pg_temp.id_text(pg_temp.id)`

const lastAggregateID = `select aggregate_id from outbox order by id desc limit 1`

func TestUpReplacesUnsafeFunctions(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		db := server.Database(t)
		owner := db.Connect(t)
		o := emitOptions(t)
		mustUp(t, owner, defaults(t))
		installRelease(t, owner, o)
		exec(t, owner, firstStartSQL(o))
		service, role := newRole(t, db, "s")
		stranger, strangerRole := newRole(t, db, "x")
		const arguments = `text, jsonb, text, text, uuid)`
		exec(t, owner, `grant execute on function outbox_append(text, anyelement, text, `+arguments+`,
				outbox_emit(text, anyelement, text, `+arguments+`, inbox_claim(text, text, text, text) to `+role+` with grant option;
			grant execute on function outbox_append_many(text) to public;
			alter default privileges grant execute on functions to `+strangerRole)

		exec(t, service, ownCast)
		defer exec(t, service, `discard temp`) // the cast would prevent dropping the role
		const call = `('Order', row(1)::pg_temp.id, 'Created', '{}')`
		text(t, service, `outbox_append`+call)
		expect(t, owner, lastAggregateID, text(t, owner, `current_user`))
		expectUnsafe(t, owner, o, "outbox_append outbox_append_many outbox_emit inbox_claim")

		// Neither Functions nor the message prefix is set.
		up(t, owner, defaults(t), "applied applied applied applied applied applied applied-now applied-now applied-now")
		up(t, owner, defaults(t), "applied applied applied applied applied applied applied applied")
		expectUnsafe(t, owner, o, "")

		text(t, service, `outbox_append`+call)
		expect(t, owner, lastAggregateID, role)
		text(t, service, `outbox_emit`+call)
		if got := emitted(t, owner, o); len(got) != 1 || string(got[0]["aggregate_id"]) != `"`+role+`"` {
			t.Errorf("emitted %s, want one message with aggregate id %s", got, role)
		}

		claims(t, service, true, `'c', '1'`)
		expect(t, service, `has_function_privilege('outbox_append(text, text, text, `+arguments+`', 'execute with grant option')`, "true")
		refuses(t, service, `select outbox_append('Order', '1', 'Created', '{}'::jsonb)`, "42501", "permission denied")
		expect(t, stranger, `select string_agg(oid::regprocedure::text, ' ') from pg_proc
			where pronamespace = 'public'::regnamespace and has_function_privilege(oid, 'execute') and prorettype <> 'trigger'::regtype`, "outbox_append_many(text)")
	})
}

func TestUpReplacesTheFirstAppend(t *testing.T) {
	t.Parallel()
	db := database(t)
	owner := db.Connect(t)
	o := defaults(t)
	mustUp(t, owner, o)
	installFirstVersion(t, owner, o)
	service := executor(t, db, owner)
	expectUnsafe(t, owner, o, "outbox_append outbox_append_many")

	up(t, owner, o, "applied applied applied applied applied applied applied-now applied")
	exec(t, service, ownCast+`; select outbox_append('Order', row(1)::pg_temp.id, 'Created', '{}')`)
	expect(t, owner, lastAggregateID, text(t, service, `current_user`))
	exec(t, service, `discard temp`) // the cast would prevent dropping the role
}

func TestReplacementWritesTheSameRows(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	o := defaults(t)
	mustUp(t, conn, o)
	exec(t, conn, `alter table outbox add status text; create schema app; create table app.history (n int);
		create function app.note() returns trigger language plpgsql as 'begin insert into history values (1); return null; end';
		create trigger note after insert on outbox for each row execute function app.note(); set search_path = app, public`)

	o.Pending = "status=NEW"
	o.Published = "status=SENT"
	installRelease(t, conn, o)
	exec(t, conn, `reset search_path`)
	if _, err := Up(t.Context(), conn, defaults(t)); !strings.Contains(fmt.Sprint(err), "would not write status") {
		t.Fatalf("without OUTBOX_PENDING: %v", err)
	}
	expectUnsafe(t, conn, o, "outbox_append outbox_append_many inbox_claim")

	mustUp(t, conn, o)
	text(t, conn, `outbox_append('Order', 1, 'Created', '{}')`)
	expect(t, conn, `select status from outbox, app.history`, "NEW")
}

func TestUpNamesUnsafeOverloadsThatItCannotReplace(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	o := defaults(t)
	mustUp(t, conn, o)
	installRelease(t, conn, o)
	exec(t, conn, `alter table outbox alter event_id type text; drop function outbox_append_many(text), outbox_append_many(json), outbox_append_many(jsonb)`)
	_, err := Up(t.Context(), conn, o)
	_, drop, found := strings.Cut(fmt.Sprint(err), "or run:")
	if !found {
		t.Fatalf("after a change of the id's type: %v", err)
	}

	exec(t, conn, drop)
	mustUp(t, conn, o)
	expectUnsafe(t, conn, o, "")
}

func TestUpLeavesAnApplicationsOwnAppend(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	exec(t, conn, `create function outbox_append(id anyelement) returns text language plpgsql security definer as 'begin return id::text; end'`)
	up(t, conn, defaults(t), "applied-now applied-now applied-now applied-now applied-now applied-now found")
}

func TestInboxRefusesAnotherRolesTable(t *testing.T) {
	t.Parallel()
	db := database(t)
	owner := db.Connect(t)
	_, role := newRole(t, db, "a")
	exec(t, owner, `create table inbox_origin (); alter table inbox_origin owner to `+role)
	sql, err := Inbox(inboxTable)
	if err != nil {
		t.Fatal(err)
	}
	refuses(t, owner, sql, "P0001", "public.inbox_origin belongs to another role")
}
