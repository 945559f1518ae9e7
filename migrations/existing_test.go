package migrations

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/table"
	"walrelay/postgres/tablecheck"
)

const existingTable = `create table outbox (id bigint generated always as identity primary key, event_id uuid not null default gen_random_uuid(),
	aggregate_type text, aggregate_id text, event_type text, payload jsonb, published_at timestamptz);`

// For an unusable table, up, status and print report the same problems as the relay and create
// nothing.
func TestAllProblemsAreReportedTogether(t *testing.T) {
	db := database(t)
	conn := db.Connect(t)
	exec(t, conn, `create foreign data wrapper nowhere; create server nowhere foreign data wrapper nowhere; create schema "Shop"`)

	for name, c := range map[string]struct {
		table string // the default is public.outbox
		sql   string
		want  []string // a substring of each problem
	}{
		"valid": {sql: existingTable},
		"three problems": {
			sql:  existingTable + `alter table outbox rename event_type to kind; alter table outbox alter payload type xml using null, drop published_at`,
			want: []string{"OUTBOX_COLUMN_EVENT_TYPE", `column "payload"`, `no column "published_at"`},
		},
		"no event id": {
			sql:  existingTable + `alter table outbox drop event_id`,
			want: []string{`table public.outbox has no column "event_id": run walrelay inspect public.outbox,`},
		},
		"text ids": {
			sql: existingTable +
				`alter table outbox alter event_id drop default, alter event_id type text, alter id drop identity; alter table outbox alter id type text`,
		},
		"numeric ids": {
			sql: existingTable + `alter table outbox alter id drop identity; alter table outbox alter id type numeric`,
			want: []string{
				`ADD COLUMN "row_id" bigint GENERATED ALWAYS AS IDENTITY UNIQUE; and set OUTBOX_COLUMN_ID=row_id`,
			},
		},
		"renamed published_at": {
			sql:  existingTable + `alter table outbox rename published_at to sent_at`,
			want: []string{"set OUTBOX_COLUMN_PUBLISHED_AT=sent_at if that column records when"},
		},
		"no index and a mixed-case name": {
			table: "Shop.Outbox Events", sql: existingTable +
				`alter table outbox drop constraint outbox_pkey; alter table outbox rename to "Outbox Events"; alter table "Outbox Events" set schema "Shop"`,
			want: []string{`CREATE UNIQUE INDEX CONCURRENTLY ON "Shop"."Outbox Events" ("id")`},
		},
		"view":              {sql: `create view outbox as select 1 as id`, want: []string{"public.outbox is a view"}},
		"materialized view": {sql: `create materialized view outbox as select 1 as id`, want: []string{"public.outbox is a materialized view"}},
		"foreign table":     {sql: `create foreign table outbox (id bigint) server nowhere`, want: []string{"public.outbox is a foreign table"}},
	} {
		t.Run(name, func(t *testing.T) {
			exec(t, conn, "begin;"+c.sql)
			defer exec(t, conn, "rollback")
			o := defaults(t)
			if c.table != "" {
				var err error
				if o.Table, err = outbox.ParseTable(c.table); err != nil {
					t.Fatal(err)
				}
			}

			_, relay := tablecheck.Inspect(t.Context(), conn, o.relay(conn))
			_, status := Status(t.Context(), conn, o)
			_, printed := PrintMissing(t.Context(), conn, o)
			if len(c.want) == 0 {
				if relay != nil || status != nil || printed != nil {
					t.Errorf("%v, %v, %v", relay, status, printed)
				}
				return
			}

			_, up := Up(t.Context(), conn, o)
			for who, err := range map[string]error{"status": status, "print": printed, "up": up} {
				if fmt.Sprint(err) != fmt.Sprint(relay) {
					t.Errorf("%s reports: %v\nthe relay reports: %v", who, err, relay)
				}
			}

			problems, _ := errors.AsType[postgres.Problems](postgres.Join(relay))
			var lines []string
			for _, problem := range problems {
				lines = append(lines, postgres.InlineSQL(problem.Error()))
			}
			if len(lines) != len(c.want) {
				t.Fatalf("%d problems are reported, want %d: %v", len(lines), len(c.want), relay)
			}

			for i, want := range c.want {
				if !strings.Contains(lines[i], want) {
					t.Errorf("no %q in: %s", want, lines[i])
				}
			}
			if created := count(t, conn, `select count(*) from pg_class where relname like 'walrelay%'`); created != 0 {
				t.Errorf("%d objects were created despite the problems", created)
			}
		})
	}
}

func count(t *testing.T, conn *pgx.Conn, query string) (n int) {
	t.Helper()
	if err := conn.QueryRow(t.Context(), query).Scan(&n); err != nil {
		t.Fatalf("%s: %v", query, err)
	}
	return n
}

// If another table looks like an outbox, a new one is created only with an explicit OUTBOX_TABLE.
func TestSimilarTablePreventsDefaultOutbox(t *testing.T) {
	conn := database(t).Connect(t)
	exec(t, conn, `create schema "Shop"`)
	for name, c := range map[string]struct {
		sql  string
		like string // the table to be reported, if any
	}{
		"by name":          {existingTable + `alter table outbox rename to outbox_events`, "public.outbox_events"},
		"by columns":       {existingTable + `alter table outbox rename to "Pending Events"; alter table "Pending Events" set schema "Shop"`, "Shop.Pending Events"},
		"camel case":       {`create table "OutboxMessage" ("Id" uuid primary key, "Type" text, "Content" text, "ProcessedOn" timestamptz)`, "public.OutboxMessage"},
		"an event store":   {`create table events (id bigint primary key, aggregate_type text, aggregate_id text, version int, payload jsonb)`, ""},
		"a settings table": {`create table outbox_settings (name text primary key, value int)`, ""},
		"a partition":      {`create table parts (id int, aggregate_type text) partition by list (id); create table outbox_1 partition of parts default`, ""},
	} {
		t.Run(name, func(t *testing.T) {
			exec(t, conn, "begin;"+c.sql)
			defer exec(t, conn, "rollback")
			o := defaults(t)
			_, err := Status(t.Context(), conn, o)
			if c.like == "" {
				if err != nil {
					t.Error(err)
				}
				return
			}
			if !strings.Contains(fmt.Sprint(err), "set OUTBOX_TABLE="+c.like+" if the service writes there") {
				t.Errorf("got %v", err)
			}
			if _, err := tablecheck.Inspect(t.Context(), conn, o.relay(conn)); !strings.Contains(fmt.Sprint(err), c.like) {
				t.Errorf("the relay reports %v", err)
			}

			o.Chosen = true
			steps, err := Status(t.Context(), conn, o)
			if err != nil || !strings.Contains(strings.Join(steps[0].Notes, ""), c.like) {
				t.Errorf("with OUTBOX_TABLE set: %+v, %v", steps, err)
			}
		})
	}
}

// The SQL printed for an existing table runs unchanged and leaves nothing pending.
func TestPrintMissing(t *testing.T) {
	conn := database(t).Connect(t)
	exec(t, conn, existingTable)
	o := defaults(t)
	missing := func(created ...string) {
		t.Helper()
		sql, err := PrintMissing(t.Context(), conn, o)
		if err != nil {
			t.Fatal(err)
		}

		var got []string
		for _, makes := range regexp.MustCompile(`(?m)^create (\w+)`).FindAllStringSubmatch(sql, -1) {
			got = append(got, makes[1])
		}
		if !slices.Equal(got, created) {
			t.Errorf("the SQL creates %q, want %q:\n%s", got, created, sql)
		}
		exec(t, conn, "begin;"+sql+";commit")
	}

	missing("publication", "table", "table", "index", "index", "index", "index")
	missing()
	o.Notify = true
	missing("function", "trigger")
	up(t, conn, o, "found found found found found found found")
}

// Each outbox gets its own stable slot and publication names by default.
func TestMultipleOutboxes(t *testing.T) {
	conn := database(t).Connect(t)
	exec(t, conn, `create schema "Shop"`)
	o := defaults(t)
	up(t, conn, o, "applied-now applied-now applied-now applied-now applied-now applied-now")

	for table, name := range map[string]string{"outbox2": "walrelay_outbox2", "Shop.Bestellungen für Köln": "walrelay_shop_bestellungen_f_r_k_ln"} {
		second := o
		second.Table, _ = outbox.ParseTable(table)
		for range 2 {
			if _, err := Up(t.Context(), conn, second); err != nil {
				t.Fatal(err)
			}
		}

		names := slot.NewNames(slot.DefaultName, slot.DefaultName)
		if err := names.Resolve(t.Context(), conn, second.Table); err != nil || names.Slot() != name || names.Publication() != name {
			t.Errorf("%s: slot %s, publication %s, %v", table, names.Slot(), names.Publication(), err)
		}
	}
	up(t, conn, o, "applied applied applied applied applied applied")

	// The publication exists before the table: for all tables, or empty.
	for i, publication := range []string{"create publication theirs for all tables", "create publication waiting"} {
		exec(t, conn, publication)
		third := o
		third.Table.Name = fmt.Sprint("third", i)
		third.Publication = strings.Fields(publication)[2]
		_, err := Up(t.Context(), conn, third)
		if want := `alter publication "waiting" add table "public"."third1"`; i == 0 && err != nil || i == 1 && !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v", publication, err)
		}
	}
}

// A table that was migrated before can be migrated again without RELAY_AFTER_PUBLISH.
func TestMigrateWithoutTheRelaysSettings(t *testing.T) {
	conn := database(t).Connect(t)
	exec(t, conn, existingTable+`alter table outbox drop published_at`)
	o := defaults(t)
	if _, err := Up(t.Context(), conn, o); err == nil {
		t.Error("a table without published_at was accepted")
	}

	o.After = checkpoint.Delete
	up(t, conn, o, "found applied-now applied-now applied-now applied-now applied-now")
	o.After = ""
	up(t, conn, o, "found applied applied applied applied applied")
}

// Row-level security is reported for each table in which it hides rows from the role.
func TestRowLevelSecurity(t *testing.T) {
	owner := database(t).Connect(t)
	o := defaults(t)
	up(t, owner, o, "applied-now applied-now applied-now applied-now applied-now applied-now")
	role := fmt.Sprintf("guarded %d", time.Now().UnixNano())
	sql, err := Role(o, role, "mark")
	if err != nil {
		t.Fatal(err)
	}

	exec(t, owner, sql)
	relay := connectAs(t, owner, role)
	t.Cleanup(func() {
		for _, sql := range []string{
			`reassign owned by ` + postgres.Ident(role) + ` to current_user; drop owned by ` + postgres.Ident(role),
			`drop role ` + postgres.Ident(role),
		} {
			if _, err := owner.PgConn().Exec(t.Context(), sql).ReadAll(); err != nil && t.Context().Err() == nil {
				t.Error(err)
			}
		}
	})

	for _, c := range []struct {
		sql    string
		hidden int // number of tables that must be reported
	}{
		{`alter table outbox enable row level security`, 1},
		{`alter table outbox_dead_letter enable row level security; alter table walrelay_state enable row level security`, 3},
		{`create policy relay on outbox to ` + postgres.Ident(role) + ` using (true)`, 2},
		{`drop policy relay on outbox; create policy relay on outbox for select using (true)`, 3},
		{`create policy relay2 on outbox for update using (true)`, 2},
		{`alter role ` + postgres.Ident(role) + ` bypassrls`, 0},
		{`alter role ` + postgres.Ident(role) + ` nobypassrls; drop policy relay on outbox; alter table outbox owner to ` + postgres.Ident(role), 2},
		{`alter table outbox force row level security`, 3},
	} {
		exec(t, owner, c.sql)
		box := table.Outbox{Database: relay.Config(), Table: o.Table, Columns: o.Columns, AfterPublish: checkpoint.Mark}
		_, err := tablecheck.Inspect(t.Context(), relay, &box)
		if n := strings.Count(fmt.Sprint(err), "CREATE POLICY walrelay ON"); n != c.hidden {
			t.Errorf("after %s: %d tables are reported, want %d: %v", c.sql, n, c.hidden, err)
		}
	}
}
