package migrations

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/test/harness"
)

const counting = `revoke create on schema public from public;
	create table counter (n bigint); insert into counter values (0); grant all on counter to public;
	create function count_row() returns trigger language plpgsql as 'begin update counter set n = n + 1; return null; end';
	create table "History" (n bigint);
	create function add_history() returns void language sql as 'insert into "History" values (1)';
	create function note() returns trigger language plpgsql as 'begin perform ADD_HISTORY(); return null; end';`

// shadowCounter hides the table counter behind a temporary one, whose trigger fails if it runs as the administrator.
const shadowCounter = failing + `create temporary table counter (n bigint check (n = 0 or pg_temp.fail())); insert into counter values (0)`

func deferredOn(event, table string) string {
	return fmt.Sprintf(`create constraint trigger counts after %s on %s initially deferred for each row execute function count_row();`, event, table)
}

func unsafeTriggers(t *testing.T, conn *pgx.Conn, o Options) []UnsafeTrigger {
	t.Helper()
	restore, err := postgres.PinSearchPath(t.Context(), conn)
	if err != nil {
		t.Fatal(err)
	}

	all, err := UnsafeTriggers(t.Context(), conn, o.Table)
	if err != nil || restore() != nil {
		t.Fatal(err)
	}
	return all
}

func TestTriggersThatRunACallersCode(t *testing.T) {
	const (
		appends = `select outbox_append('Order', '1', 'Created', '{}')`
		claims  = `begin; select inbox_claim('c', gen_random_uuid()); commit`
	)
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		db := server.Database(t)
		o := defaults(t)
		owner, service := withFunctions(t, db, o)
		o.Functions = true
		exec(t, owner, counting)
		exec(t, service, shadowCounter)
		defer exec(t, service, `discard temp`)

		for _, c := range []struct {
			name, table, create, call string
			before18                  bool
		}{
			{name: "deferred", table: "outbox", create: deferredOn("insert", "outbox"), call: appends},
			{name: "deferred by the caller", table: "outbox", call: `begin; set constraints all deferred;` + appends + `; commit`,
				create: strings.Replace(deferredOn("insert", "outbox"), "initially deferred", "deferrable", 1)},
			{name: "inbox", table: "inbox", create: deferredOn("insert", "inbox"), call: claims},
			{name: "prune", table: "inbox", create: deferredOn("delete", "inbox"), call: claims + `; select inbox_prune('-1 day')`},
			{name: "inbox's dead letters", table: "inbox_dead_letter", create: deferredOn("insert", "inbox_dead_letter"),
				call: `select inbox_set_aside('c', gen_random_uuid()::text, 't', 'k', null, '{}', 'bug')`},
			{name: "table that a trigger writes", table: `"History"`, call: appends,
				create: deferredOn("insert", `"History"`) + `create trigger note after insert on outbox for each row execute function note()`},
			{name: "own path without pg_temp", table: "outbox", call: appends, before18: true,
				create: `create trigger counts after insert on outbox execute function count_row(); alter function count_row set search_path = public`},
		} {
			t.Run(c.name, func(t *testing.T) {
				mustUp(t, owner, o)
				exec(t, owner, c.create)
				defer exec(t, owner, `drop trigger counts on `+c.table+`; alter function count_row reset all; update counter set n = 0`)

				found := unsafeTriggers(t, owner, o)
				applies := c.before18 || server.Major >= 18
				if len(found) != 1 || found[0].Applies != applies || !strings.HasPrefix(found[0].Problem, "trigger counts on public."+c.table+" ") {
					t.Fatalf("found %+v", found)
				}
				if applies {
					refuses(t, service, c.call, "P0004", "the caller's code ran as the administrator")
				} else {
					exec(t, service, c.call)
				}
				if _, err := Up(t.Context(), owner, o); strings.Contains(fmt.Sprint(err), found[0].Fix) != applies || !applies && err != nil {
					t.Fatalf("Up returned %v", err)
				}

				exec(t, owner, found[0].Fix)
				mustUp(t, owner, o)
				exec(t, service, c.call)
				expect(t, owner, `select n > 0 from counter`, "true")
				if found := unsafeTriggers(t, owner, o); found != nil {
					t.Errorf("after the fix, found %+v", found)
				}
			})
		}
	})
}

func TestTriggersThatTheFunctionsDoNotFire(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	o := defaults(t)
	mustUp(t, conn, o)
	exec(t, conn, counting+deferredOn("insert", "outbox"))
	if found := unsafeTriggers(t, conn, o); found != nil {
		t.Errorf("without the functions, found %+v", found)
	}

	exec(t, conn, `drop trigger counts on outbox;`+deferredOn("update or delete", "outbox")+deferredOn("insert", `"History"`)+
		`alter table outbox add unique (topic) initially deferred`)
	o.Functions = true
	mustUp(t, conn, o)
	if found := unsafeTriggers(t, conn, o); found != nil {
		t.Errorf("found %+v", found)
	}
}

func TestUnsafeTriggerOnAPartition(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	o := defaults(t)
	o.Partitioned = true
	o.Functions = true
	mustUp(t, conn, o)
	exec(t, conn, counting+deferredOn("insert", "outbox_default")+`alter function count_row set search_path = ''`)
	if found := unsafeTriggers(t, conn, o); len(found) != 1 || found[0].Fix != "ALTER FUNCTION public.count_row() SET search_path = pg_temp" {
		t.Errorf("found %+v", found)
	}
}

// The installation has no SQL functions, and the options do not select the trigger.
func TestUpReplacesTheReleasedNotifyOperator(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	o := defaults(t)
	o.Notify = true
	mustUp(t, conn, o)
	o.Notify = false
	const definition = `pg_get_functiondef('outbox_notify'::regproc)`
	fresh := text(t, conn, definition)
	for name, upgrade := range map[string]func(){
		"up": func() { up(t, conn, o, "applied applied applied-now applied applied applied applied") },
		"print": func() {
			sql, err := PrintMissing(t.Context(), conn, o)
			if err != nil {
				t.Fatal(err)
			}
			exec(t, conn, sql)
		},
	} {
		exec(t, conn, strings.Replace(fresh, safeChannel, releasedChannel, 1))
		if found := unsafeTriggers(t, conn, o); len(found) != 1 || !strings.Contains(found[0].Problem, "walrelay_notify") {
			t.Errorf("before %s, found %+v", name, found)
		}
		upgrade()
		expect(t, conn, definition, fresh)
		up(t, conn, o, "applied applied applied applied applied applied applied")
	}
}
