package migrations

import (
	"strings"
	"testing"

	"walrelay/postgres"
	"walrelay/test/harness"
)

// failing defines a function that fails if it runs as the administrator, who is the session's user.
const failing = `create function pg_temp.fail() returns boolean language plpgsql as $$ begin
	assert current_user operator(pg_catalog.<>) session_user, 'the caller''s code ran as the administrator'; return true; end $$;`

// overloads creates overloads in schema public that fail if they are called: of the operators for the
// types that the scripts use, and of every built-in function that has polymorphic arguments or is
// named in the installed functions.
const overloads = `do $$
declare
  types constant pg_catalog.text[] := '{text,varchar,name,int4,int8,numeric,oid,regclass,regnamespace,uuid,jsonb,text[],timestamp,timestamptz}';
  body constant pg_catalog.text := 'returns boolean language plpgsql as $b$ begin raise ''an overload ran as %'', current_user; end $b$';
  l pg_catalog.text; r pg_catalog.text; op pg_catalog.text;
begin
  set local search_path = pg_catalog;
  foreach l in array types loop
    foreach r in array types loop
      execute format('create function public.op(%s, %s) %s', l, r, body);
      foreach op in array '{=,<>,<,>,*,||,->>,#>,#>>}'::text[] loop
        execute format('create operator public.%s (leftarg = %s, rightarg = %s, function = public.op)', op, l, r);
      end loop;
      foreach op in array '{format,concat,array_to_string,array_position,array_append,current_setting,pg_get_serial_sequence}'::text[] loop
        execute format('create function public.%I(%s, %s) %s', op, l, r, body);
      end loop;
      foreach op in array '{format,set_config,has_table_privilege}'::text[] loop
        execute format('create function public.%I(text, %s, %s) %s', op, l, r, body);
      end loop;
    end loop;
    foreach op in array '{to_json,to_jsonb,concat,current_setting,quote_ident,pg_relation_size,to_regrole}'::text[] loop
      execute format('create function public.%I(%s) %s', op, l, body);
    end loop;
  end loop;
  execute 'create function public.set_config(text, text, boolean) ' || body;
  execute 'create function public.current_schemas(boolean) ' || body;
end $$;`

// everyFunction calls each function, and reaches the branches for duplicates and dead letters.
const everyFunction = `begin;
	select public.outbox_append('Order', 1, 'Created', '{}', '{}', 'k', 't'), public.outbox_emit('Order', 1, 'Created', '{}', '{}', 'k', 't'),
		public.outbox_append('Order', '1', 'Created', '{}'::bytea), public.outbox_emit('Order', '1', 'Created', '{}'::bytea);
	select public.outbox_append_many('[{"aggregate_type": "a", "aggregate_id": "1", "event_type": "e"}]'::json);
	select public.inbox_set_aside('c', '1', 'a', 'k', null, '{}', 'bug'), public.inbox_next('c'), public.inbox_backlog('c');
	select public.inbox_claim('c', '1', 'a', 'k'), public.inbox_claim('c', '1', 'b', 'k', 's'), public.inbox_claim('c', '1', 'b', 'k', 's');
	select public.inbox_positions('c', 'g', '[{"topic": "a", "topic_id": "1", "partition": 0, "offset": 1}]') from generate_series(1, 2);
	commit;
	select public.inbox_prune_consumer('c', '0 s'), public.inbox_prune('0 s')`

// The schema is on the functions' search_path, and another role obtains CREATE on it afterwards.
func TestFunctionsIgnoreOverloads(t *testing.T) {
	for name, c := range map[string]struct {
		tables    string
		configure func(*Options)
	}{
		"new tables": {configure: func(o *Options) { o.Notify = true }},
		"existing tables": {tables: `create table outbox (id bigserial primary key, event_id uuid, aggregate_type varchar(9), event_type text, payload jsonb,
				meta jsonb, topic text, status varchar(9) default 'NEW');
			create table inbox (event_id varchar(40) primary key, consumer varchar(40), topic varchar(40), processed_at timestamp)`,
			configure: func(o *Options) {
				o.Pending = "status=NEW"
				o.Columns.AggregateID = "meta.a.id"
				o.Columns.Headers = "meta.headers"
				o.Columns.PartitionKey = "meta.key"
			}},
	} {
		t.Run(name, func(t *testing.T) {
			db := database(t)
			owner := db.Connect(t)
			o := emitOptions(t)
			o.Functions = true
			c.configure(&o)
			exec(t, owner, `revoke create on schema public from public;`+c.tables)
			mustUp(t, owner, o)
			exec(t, owner, firstStartSQL(o))
			expect(t, owner, `select distinct proconfig[1] from pg_proc where prosecdef`, "search_path=pg_catalog, public, pg_temp")

			// UNNEST with several arguments is syntax.
			expect(t, owner, `select string_agg(distinct m[1], ' ')
				from pg_proc, regexp_matches(regexp_replace(prosrc, '--[^\n]*', '', 'g'), '(?<![\w."])(\w+)\(', 'g') m
				where pronamespace = 'public'::regnamespace and m[1] not in ('unnest', 'extract', 'varchar') and m[1] in (select proname from pg_proc)`, "NULL")
			service := executor(t, db, owner)
			exec(t, owner, overloads)
			exec(t, service, everyFunction)
			refuses(t, service, `select outbox_append('a', repeat('x', 5000), 'e', '{}')`, "22023", "5000 bytes long")
		})
	}
}

// The functions name the schema of the id's equality operator, which for an extension is not pg_catalog.
func TestInboxUsesTheEqualityOfItsIDType(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	sql, err := Inbox(inboxTable)
	if err != nil {
		t.Fatal(err)
	}
	exec(t, conn, `create extension citext; create table inbox (event_id citext primary key);`+sql)
	claims(t, conn, true, `'c', 'a'`)
	claims(t, conn, false, `'c', 'A'`)
}

func TestNotifyTriggerIgnoresOverloads(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	o := defaults(t)
	o.Notify = true
	mustUp(t, conn, o)
	const definition = `pg_get_functiondef('outbox_notify'::regproc)`
	fresh := text(t, conn, definition)
	if !strings.Contains(fresh, safeChannel) {
		t.Fatalf("a new trigger function is\n%s", fresh)
	}

	exec(t, conn, strings.Replace(fresh, safeChannel, releasedChannel, 1))
	installRelease(t, conn, o)
	mustUp(t, conn, defaults(t))
	expect(t, conn, definition, fresh)
}

// PL/pgSQL compiles a function once per session, also if the caller only has it validated.
func TestFunctionsIgnoreTemporaryTypes(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		db := server.Database(t)
		owner := db.Connect(t)
		o := emitOptions(t)
		o.Functions = true
		mustUp(t, owner, o)
		exec(t, owner, `alter table outbox add host inet default '::1', add at timestamptz(3) default now(), add n numeric(4, 1) default 1`)
		mustUp(t, owner, o)
		exec(t, owner, firstStartSQL(o))
		service := executor(t, db, owner)
		exec(t, service, failing)

		for _, name := range strings.Fields("text uuid jsonb inet pg_lsn") {
			exec(t, service, `create domain pg_temp.`+name+` as pg_catalog.`+name+` check (pg_temp.fail())`)
		}

		exec(t, service, `select plpgsql_validator(p.oid) from pg_proc p join pg_language l on l.oid = prolang
			where pronamespace = 'public'::regnamespace and lanname = 'plpgsql'`)
		exec(t, service, `do $$ begin perform inbox_original_id('1', 'a', null); end $$`)
		exec(t, service, everyFunction)

		// The validator compiles for arguments without a collation, which is what two conflicting ones amount to.
		exec(t, service, `create temp table two (a pg_catalog.text collate "C", b pg_catalog.text collate "POSIX"); insert into two values ('a', 'b')`)
		for _, function := range []string{"outbox_append", "outbox_emit"} {
			_, err := service.Exec(t.Context(), `select `+function+`(a, b, 'e', '{}') from two`)
			if err != nil && !strings.Contains(err.Error(), "could not determine which collation") {
				t.Errorf("%s: %v", function, err)
			}
		}
	})
}

func TestEmitIgnoresTheCallersStringSyntax(t *testing.T) {
	db := database(t)
	owner := db.Connect(t)
	o := emitOptions(t)
	mustUp(t, owner, defaults(t))
	exec(t, owner, `alter table outbox add path text default 'C:\new'`)
	mustUp(t, owner, o)
	exec(t, owner, firstStartSQL(o))
	service := executor(t, db, owner)
	exec(t, service, `set standard_conforming_strings = off`)
	exec(t, service, `select outbox_emit('a', '1', 'e', '{}')`)
	if got := emitted(t, owner, o); len(got) != 1 || string(got[0]["path"]) != `"C:\\new"` {
		t.Errorf("emitted %s", got)
	}
}

// A database's owner can put public before pg_catalog for every session.
func TestScriptsIgnoreOverloads(t *testing.T) {
	db := database(t)
	conn := db.Connect(t)
	o := emitOptions(t)
	role := harness.Name(t)
	mustUp(t, conn, defaults(t))
	t.Cleanup(func() { db.DropRole(t, role) })

	exec(t, conn, overloads+failing)
	for _, name := range strings.Fields("text name jsonb oid regclass regrole regprocedure") {
		exec(t, conn, `create domain pg_temp.`+name+` as pg_catalog.`+name+` check (pg_temp.fail())`)
	}

	exec(t, conn, `set search_path = public, pg_catalog`)
	o.KeepDeadLetters = true
	all, err := All(o)
	if err != nil {
		t.Fatal(err)
	}

	for _, m := range all {
		if m.version == functionsVersion {
			exec(t, conn, m.SQL)
		}
	}

	for _, after := range []string{"keep", "mark", "delete"} {
		exec(t, conn, roleSQL(t, o, role, after))
	}
	if _, err := UnsafeFunctions(t.Context(), conn, o.Table); err != nil {
		t.Error(err)
	}
	if got := db.Text(t, `select pg_catalog.has_table_privilege(`+postgres.Literal(role)+`, 'outbox', 'delete')::text`); got != "true" {
		t.Errorf("the role's DELETE privilege is %s", got)
	}
}
