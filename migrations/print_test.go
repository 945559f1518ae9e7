package migrations

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"walrelay/outbox"
	"walrelay/test/harness"
)

func mustPrint(t *testing.T, o Options) string {
	t.Helper()
	sql, err := Print(o)
	if err != nil {
		t.Fatal(err)
	}
	return sql
}

// everything returns options for each layout of the table, which select all optional migrations.
func everything(t *testing.T) map[string]Options {
	t.Helper()
	plain := emitOptions(t)
	plain.Notify = true
	plain.Functions = true
	plain.After = ""
	partitioned := plain
	hot := plain
	partitioned.Partitioned = true
	hot.HOT = true
	return map[string]Options{"plain": plain, "partitioned": partitioned, "hot": hot}
}

// Knex replaces each question mark with a parameter, even in a string, and Flyway takes ${ for a placeholder.
func TestPrintedSQLHasNoPlaceholders(t *testing.T) {
	inbox, err := Inbox(outbox.Table{Schema: "public", Name: "inbox"})
	if err != nil {
		t.Fatal(err)
	}

	role, err := os.ReadFile("role.sql")
	if err != nil {
		t.Fatal(err)
	}

	scripts := map[string]string{"inbox": inbox, "role": string(role)}
	for name, o := range everything(t) {
		scripts[name] = mustPrint(t, o)
	}

	for name, sql := range scripts {
		for line := range strings.Lines(sql) {
			if strings.Contains(line, "?") || strings.Contains(line, "${") {
				t.Errorf("%s: %s", name, line)
			}
		}
	}
}

// Drivers such as asyncpg prepare a migration, which PostgreSQL allows only for a single statement.
func TestPrintedSQLIsOneStatement(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		for name, o := range everything(t) {
			conn := server.Database(t).Connect(t)
			o.Publication = "$migration$script$"
			exec(t, conn, `create schema helpers; set search_path = helpers, public`)
			if _, err := conn.PgConn().ExecParams(t.Context(), mustPrint(t, o), nil, nil, nil, nil).Close(); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			expect(t, conn, `current_setting('search_path')`, "helpers, public")
			expect(t, conn, `select string_agg(distinct proname, ' ') from pg_proc where proname in ('outbox_append', 'outbox_emit', 'inbox_claim')
				and proconfig[1] like '%helpers%'`, "inbox_claim outbox_append outbox_emit")
		}
	})
}

func TestPrintMissingRelaxesTheHeadersCheck(t *testing.T) {
	t.Parallel()
	db := database(t)
	o := defaults(t)
	conn := db.Connect(t)
	writer := db.Connect(t)
	exec(t, conn, loadReleased(t, plainFile, o).SQL)

	printMissing := func() string {
		t.Helper()
		sql, err := PrintMissing(t.Context(), conn, o)
		if err != nil {
			t.Fatal(err)
		}
		return sql
	}

	o.Functions = true
	if sql := printMissing(); strings.Index(sql, "drop constraint") < strings.LastIndex(sql, "create ") {
		t.Error("the statement that blocks writers is not the last one")
	}
	o.Functions = false
	mustUp(t, conn, o) // leaves the check of a table that it has not created

	sql := printMissing()
	exec(t, writer, `begin;`+insertHeaders(o, "{}"))
	refuses(t, conn, sql, "55P03", "lock timeout")
	exec(t, writer, `rollback`)

	exec(t, conn, `begin; set local lock_timeout = '1min';`+sql)
	expect(t, conn, `current_setting('lock_timeout')`, "1min")
	exec(t, conn, `commit`)
	expectRelaxedCheck(t, conn, o)
	if sql := printMissing(); !strings.HasPrefix(sql, "-- Nothing is missing") || strings.Contains(sql, "--functions") {
		t.Errorf("after the change, the SQL is %s", sql)
	}

	installInbox(t, conn)
	if sql := printMissing(); !strings.Contains(sql, "walrelay migrate inbox") {
		t.Errorf("the SQL does not say how to upgrade the functions: %s", sql)
	}
}

// loadReleased renders a file as it was first released, with further pairs of a placeholder and its value.
func loadReleased(t *testing.T, name string, o Options, more ...string) Migration {
	t.Helper()
	source, err := os.ReadFile("testdata/released/" + name)
	if err != nil {
		t.Fatal(err)
	}

	pairs := append(placeholders(o), "{{.OneID}}", fmt.Sprint(o.hasOneID()))
	return render(name, string(source), strings.NewReplacer(append(pairs, more...)...))
}

// All releases record the same checksum for a numbered migration, so it must have the same effect in all of them.
// Up also applies the first two exceptions to an existing database. The default of created_at changes only in new tables.
func TestNumberedMigrationsKeepTheirEffect(t *testing.T) {
	exceptions := strings.NewReplacer(releasedChannel, safeChannel,
		`check (jsonb_typeof("headers") = 'object')`, fmt.Sprintf(relaxedHeadersCheck, `"headers"`),
		`"created_at" timestamptz not null default now()`, `"created_at" timestamptz not null default clock_timestamp()`)
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		for _, partitioned := range []bool{false, true} {
			o := defaults(t)
			o.Partitioned = partitioned
			all, err := All(o)
			if err != nil {
				t.Fatal(err)
			}

			db := server.Database(t)
			var current, released string
			for _, m := range all {
				if m.version == functionsVersion {
					continue
				}
				original := loadReleased(t, m.Name+".sql", o)
				if m.checksum != original.checksum || m.Makes != original.Makes {
					t.Errorf("%s is recorded as %q with %s, want %q with %s", m.Name, m.Makes, m.checksum, original.Makes, original.checksum)
				}
				current = current + m.SQL
				released = released + exceptions.Replace(original.SQL)
			}

			db.Exec(t, released)
			want := db.Catalog(t)
			db.Exec(t, `drop publication walrelay; drop schema public cascade; create schema public;`+current)
			harness.SameCatalog(t, db.Catalog(t), want)
		}
	})
}

// Migration 0006 was released with a condition in its SQL. Selecting the statement while rendering must have the same effect.
func TestUniqueRowIDOfDeadLetters(t *testing.T) {
	for eventID, unique := range map[string]bool{"event_id": false, "-": true, "id": true} {
		o := defaults(t)
		o.Columns.EventID = eventID
		all, err := All(o)
		if err != nil {
			t.Fatal(err)
		}

		deadLetters := all[4]
		current := all[5]
		if strings.Contains(current.SQL, "create unique index") != unique || strings.Contains(current.SQL, "if false") {
			t.Errorf("with the event id %s, want a unique index (%t) and no constant condition:\n%s", eventID, unique, current.SQL)
		}

		db := database(t)
		db.Exec(t, "create table outbox (id bigint, event_id uuid);"+deadLetters.SQL+loadReleased(t, current.Name+".sql", o).SQL)
		want := db.Catalog(t)
		db.Exec(t, "drop table outbox_dead_letter;"+deadLetters.SQL+current.SQL)
		harness.SameCatalog(t, db.Catalog(t), want)
	}
}
