package migrations

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/daily"
	"walrelay/test/harness"
)

const allApplied = "applied applied applied applied applied applied"

func insertHeaders(o Options, headers string) string {
	return fmt.Sprintf(`insert into %s (aggregate_type, aggregate_id, event_type, %s) values ('a', '1', 'e', '%s')`,
		o.Table.SQL(), postgres.Ident(o.Columns.Headers), headers)
}

// expectRelaxedCheck checks that the table accepts the headers that the relay accepts, and no others.
func expectRelaxedCheck(t *testing.T, conn *pgx.Conn, o Options) {
	t.Helper()
	for _, headers := range []string{`{"a": "b"}`, `null`, `[ ]`} {
		exec(t, conn, insertHeaders(o, headers))
	}
	for _, headers := range []string{`[1]`, `"null"`, `7`} {
		refuses(t, conn, insertHeaders(o, headers), "23514", "check constraint")
	}
}

// applyReleasedTable creates the table as releases up to 0.7.0 did.
func applyReleasedTable(t *testing.T, conn *pgx.Conn, o Options) {
	t.Helper()
	m := loadReleased(t, map[bool]string{false: plainFile, true: partitionedFile}[o.Partitioned], o)
	err := createHistory(t.Context(), conn, o)
	if err == nil {
		err = apply(t.Context(), conn, o, m)
	}
	if err != nil {
		t.Fatal(err)
	}
	exec(t, conn, `reset search_path`)
}

func TestDefaultTableAcceptsEmptyHeaders(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		conn := server.Database(t).Connect(t)
		for i, c := range []struct{ partitioned, existing bool }{{false, false}, {true, false}, {false, true}, {true, true}} {
			o := defaults(t)
			o.Table = outbox.Table{Schema: "public", Name: fmt.Sprintf(`It's "%%s" %d`, i)}
			o.Publication = fmt.Sprint("p", i)
			o.Partitioned = c.partitioned
			o.Chosen = true
			o.Columns.Headers = `Head"ers`
			addDay := func(days int) {
				if c.partitioned {
					exec(t, conn, daily.NewDay(o.Table, o.Columns, time.Now().AddDate(0, 0, days)).SQL())
				}
			}
			if c.existing {
				applyReleasedTable(t, conn, o)
				addDay(-10)
				refuses(t, conn, insertHeaders(o, "null"), "23514", "check constraint")
			}

			mustUp(t, conn, o)
			expectRelaxedCheck(t, conn, o)
			if notes := up(t, conn, o, allApplied)[0].Notes; len(notes) > 0 {
				t.Errorf("%+v: notes of a second run: %q", c, notes)
			}

			// PostgreSQL scans a table only to validate a constraint.
			expect(t, conn, `select convalidated from pg_constraint where contype = 'c' and conrelid = `+postgres.Literal(o.Table.SQL())+`::regclass`,
				fmt.Sprint(!c.existing))
			addDay(-20)
			expect(t, conn, `select count(*) from pg_constraint where contype = 'c' and conrelid in (select relid from pg_partition_tree(`+
				postgres.Literal(o.Table.SQL())+`)) and pg_get_constraintdef(oid) !~ 'null'`, "0")
		}
	})
}

// Up succeeds without the change, and prints a statement that makes it.
func TestHeadersCheckThatUpLeaves(t *testing.T) {
	for _, name := range []string{"open transaction", "other owner", "other migration tool"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := database(t)
			owner := db.Connect(t)
			writer := db.Connect(t)
			o := defaults(t)
			mustUp(t, owner, o)
			exec(t, owner, `alter table outbox drop constraint outbox_headers_check, add check (jsonb_typeof(headers) = 'object')`)
			conn := owner
			want := allApplied
			switch name {
			case "open transaction":
				exec(t, writer, `begin;`+insertHeaders(o, "{}"))
			case "other owner":
				conn = executor(t, db, owner)
				exec(t, owner, `grant select on all tables in schema public to public`)
			case "other migration tool":
				exec(t, owner, `delete from walrelay_migrations where version = 1`)
				want = "found applied applied applied applied applied"
			}

			notes := up(t, conn, o, want)[0].Notes
			exec(t, writer, `rollback`)
			refuses(t, writer, insertHeaders(o, "null"), "23514", "check constraint")
			_, statement, found := strings.Cut(strings.Join(notes, "\n"), "alter table ")
			if !found {
				t.Fatalf("notes: %q", notes)
			}
			exec(t, owner, "alter table "+statement)
			expectRelaxedCheck(t, writer, o)
		})
	}
}

func TestUsersHeadersCheckIsUnchanged(t *testing.T) {
	conn := database(t).Connect(t)
	o := defaults(t)
	mustUp(t, conn, o)
	exec(t, conn, `alter table outbox drop constraint outbox_headers_check, add check (jsonb_typeof(headers) = 'object' and headers ? 'tenant')`)
	if notes := up(t, conn, o, allApplied)[0].Notes; len(notes) > 0 {
		t.Errorf("notes: %q", notes)
	}
	refuses(t, conn, insertHeaders(o, "null"), "23514", "check constraint")
}

func TestOnlyACheckWithTheGeneratedNameIsReplaced(t *testing.T) {
	conn := database(t).Connect(t)
	for i, c := range []struct{ table, column, constraint string }{
		{"named", "headers", "constraint headers_are_an_object"},
		{"unnamed", "headers", ""},
		{strings.Repeat("t", 40), strings.Repeat("h", 40), ""}, // PostgreSQL shortens both parts
		{strings.Repeat("ä", 20), strings.Repeat("h", 21), ""},
	} {
		o := defaults(t)
		o.Table.Name = c.table
		o.Columns.Headers = c.column
		o.Publication = fmt.Sprint("p", i)
		o.Chosen = true
		mustUp(t, conn, o)
		exec(t, conn, fmt.Sprintf("alter table %[1]s drop %[2]s, add %[2]s jsonb %[3]s check (jsonb_typeof(%[2]s) = 'object')",
			o.Table.SQL(), postgres.Ident(c.column), c.constraint))
		printed, err := PrintMissing(t.Context(), conn, o)
		if err != nil {
			t.Fatal(err)
		}

		exec(t, conn, printed)
		if c.constraint == "" {
			expectRelaxedCheck(t, conn, o)
			continue
		}
		mustUp(t, conn, o)
		refuses(t, conn, insertHeaders(o, "null"), "23514", "check constraint")
	}
}

func TestFunctionsAcceptEmptyHeaders(t *testing.T) {
	owner, service := withFunctions(t, database(t), defaults(t))
	for _, headers := range []string{"null", "[]"} {
		text(t, service, `outbox_append('a', '1', 'e', '{}', '`+headers+`')`)
		exec(t, service, `select outbox_append_many('[{"aggregate_type": "a", "aggregate_id": "1", "event_type": "e", "payload": {}, "headers": `+headers+`}]')`)
	}
	expect(t, owner, `select count(*) from outbox where headers is null`, "4")
}
