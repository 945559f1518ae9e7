package migrations

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/test/harness"
)

const (
	enumOutbox = `create type state as enum ('NEW', 'a b'); create domain known as state; create domain trail as known[]; create domain amount as int;
		create table outbox (id bigint primary key, event_id uuid, aggregate_type text, aggregate_id text, event_type text, payload jsonb,
			published_at timestamptz, status state, "it's 100%" state[], known known, trail trail, amount amount, unique (aggregate_id, status))`

	enumTypes = `select string_agg(atttypid::regtype::text, ' ' order by attnum) from pg_attribute
		where attrelid = 'outbox_dead_letter'::regclass and attnum between 8 and 12`
	unconverted = "state state[] known trail amount"
	converted   = "text text text text amount"

	insertEnums = `insert into outbox_dead_letter (id, status, "it's 100%", letter_reason) values (1, 'NEW', '{"a b",NULL}', 'poison')`
)

// createWithEnums creates the dead-letter table as release 0.10.0 does.
func createWithEnums(t *testing.T, conn *pgx.Conn, o Options) {
	t.Helper()
	for _, name := range []string{"0005_dead_letter.sql", "0006_dead_letter_any_row.sql", "0007_dead_letter_indexes.sql"} {
		exec(t, conn, loadReleased(t, name, o).SQL)
	}
}

func applyMissing(t *testing.T, conn *pgx.Conn, o Options) string {
	t.Helper()
	sql, err := PrintMissing(t.Context(), conn, o)
	if err != nil {
		t.Fatal(err)
	}

	exec(t, conn, "begin; set local lock_timeout = '1min';"+sql)
	expect(t, conn, "current_setting('lock_timeout')", "1min")
	exec(t, conn, "commit")
	return sql
}

func TestDeadLetterTableHasNoEnums(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		conn := server.Database(t).Connect(t)
		o := defaults(t)
		exec(t, conn, enumOutbox)

		for _, c := range []struct {
			name   string
			create func()
		}{
			{"print", func() { applyMissing(t, conn, o) }},
			{"print after an upgrade", func() { createWithEnums(t, conn, o); applyMissing(t, conn, o) }},
			{"up", func() { mustUp(t, conn, o) }},
			{"up after an upgrade", func() { createWithEnums(t, conn, o); mustUp(t, conn, o) }},
			{"the relay", func() {
				if err := CreateDeadLetters(t.Context(), conn, o); err != nil {
					t.Fatal(err)
				}
			}},
		} {
			t.Log(c.name)
			c.create()
			expect(t, conn, enumTypes, converted)
			if sql := applyMissing(t, conn, o); !strings.HasPrefix(sql, "-- Nothing is missing") {
				t.Errorf("afterwards, the SQL is %s", sql)
			}
			exec(t, conn, "drop table outbox_dead_letter")
		}
	})
}

// The relay compares the ids of the two tables.
func TestEnumIDsKeepTheirType(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	o := defaults(t)
	o.Columns.EventID = "status"
	exec(t, conn, enumOutbox)
	mustUp(t, conn, o)
	expect(t, conn, enumTypes, "state text text text amount")
}

// Users commit the output unless it says that nothing is missing, so it must not repeat a conversion that it would skip.
func TestPrintOmitsTheConversionOfATableWithRows(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	o := defaults(t)
	exec(t, conn, enumOutbox)
	createWithEnums(t, conn, o)
	exec(t, conn, insertEnums)
	mustUp(t, conn, o)

	if sql := applyMissing(t, conn, o); !strings.HasPrefix(sql, "-- Nothing is missing") {
		t.Errorf("the SQL is %s", sql)
	}
}

func TestEnumsAreLeftToTheOperator(t *testing.T) {
	for name, c := range map[string]struct{ obstacle, removal string }{
		"a dead letter": {insertEnums, ""},
		"another owner": {"alter table outbox_dead_letter owner to current_user; grant all on outbox_dead_letter to public", insertEnums},
		"a lock":        {"begin;" + insertEnums, "commit"},
		"a view":        {"create view report as select status from outbox_dead_letter", "drop view report;" + insertEnums},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := database(t)
			o := defaults(t)
			admin := db.Connect(t)
			service, role := newRole(t, db, "_service")
			db.Exec(t, "grant create on database "+db.Name+" to "+role+"; grant create on schema public to "+role)
			exec(t, service, enumOutbox)
			createWithEnums(t, service, o)
			exec(t, admin, c.obstacle)

			note := strings.Join(mustUp(t, service, o)[3].Notes, "\n")
			applyMissing(t, service, o)
			expect(t, service, enumTypes, unconverted)

			exec(t, admin, c.removal)
			for part, isSQL := range postgres.SplitSQL(note) {
				if isSQL {
					exec(t, admin, part)
				}
			}
			expect(t, service, enumTypes, converted)
			expect(t, admin, `select concat_ws(' ', status, "it's 100%", known is null) from outbox_dead_letter`, `NEW {"a b",NULL} t`)
			exec(t, admin, "drop table outbox_dead_letter") // it uses a domain of the role, which is dropped next
		})
	}
}

func TestDeadLetterArrivesDuringTheConversion(t *testing.T) {
	t.Parallel()
	db := database(t)
	o := defaults(t)
	conn := db.Connect(t)
	relay := db.Connect(t)
	exec(t, conn, enumOutbox)
	createWithEnums(t, conn, o)
	exec(t, relay, "set statement_timeout = '20s'; begin;"+insertEnums)

	committed := make(chan error, 1)
	go func() {
		_, err := relay.Exec(t.Context(), `do $$ begin
			while not exists (select from pg_locks where relation = 'outbox_dead_letter'::regclass and not granted) loop perform pg_sleep(0.005); end loop;
			end $$; commit`)
		committed <- err
	}()

	mustUp(t, conn, o)
	if err := <-committed; err != nil {
		t.Fatal(err)
	}

	expect(t, conn, enumTypes, unconverted)
	expect(t, conn, "select status::text from outbox_dead_letter", "NEW")
}

// Printed SQL also runs in databases other than the one for which it was printed.
func TestPrintedConversionSkipsTheServicesTable(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	o := defaults(t)
	exec(t, conn, enumOutbox+"; create table outbox_dead_letter (like outbox)")

	exec(t, conn, convertEnumsBlock(o))
	expect(t, conn, enumTypes, unconverted)
}
