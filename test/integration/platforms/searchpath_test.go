package platforms

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
	"walrelay/migrations"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/daily"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// overloadsSQL gives the schema trap a namesake of every built-in function, aggregate, operator, table and view that
// can have one, and of the usual types. Using any of them fails. A sequence counts the calls, in case the
// error is ignored. Two functions in public are preferred to built-in ones even on the default path.
const overloadsSQL = `
CREATE SCHEMA trap;
CREATE SEQUENCE trap.calls;
GRANT USAGE ON SCHEMA trap TO PUBLIC;
GRANT USAGE ON trap.calls TO PUBLIC;
DO $do$
DECLARE
  body constant text := $$LANGUAGE plpgsql AS 'BEGIN PERFORM pg_catalog.nextval(''trap.calls''); RAISE ''an overload was called''; END'$$;
  r record;
BEGIN
  FOR r IN SELECT proname, replace(pg_get_function_identity_arguments(oid), 'VARIADIC "any"', 'VARIADIC text[]') AS arguments
           FROM pg_proc WHERE pronamespace = 'pg_catalog'::regnamespace LOOP
    BEGIN
      EXECUTE format('CREATE FUNCTION trap.%I(%s) RETURNS bool %s', r.proname,
        regexp_replace(replace(r.arguments, '"any"', 'anyelement'), '(, |^)OUT .*', ''), body);
    EXCEPTION WHEN feature_not_supported OR syntax_error OR invalid_function_definition THEN -- such as an argument of type internal
    END;
  END LOOP;
  FOR r IN SELECT oid, oprname, oprleft::regtype AS l, oprright::regtype AS r FROM pg_operator WHERE oprkind = 'b' LOOP
    EXECUTE format('CREATE FUNCTION trap.f%s(%s, %s) RETURNS bool %s', r.oid, r.l, r.r, body);
    EXECUTE format('CREATE OPERATOR trap.%s (LEFTARG = %s, RIGHTARG = %s, FUNCTION = trap.f%s)', r.oprname, r.l, r.r, r.oid);
  END LOOP;
  FOR r IN SELECT relname FROM pg_class WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind IN ('r', 'v') LOOP
    EXECUTE format('CREATE TYPE trap.%I AS ()', r.relname);
  END LOOP;
  FOR r IN SELECT unnest('{text,name,oid,uuid,json,jsonb,bytea,date,timestamptz,float8,int8,regclass,pg_lsn,tid,xid}'::text[]) AS name LOOP
    EXECUTE format('CREATE TYPE trap.%I AS ENUM ()', r.name);
  END LOOP;
  EXECUTE 'CREATE FUNCTION public.to_jsonb(pg_publication_tables) RETURNS bool ' || body;
  EXECUTE 'CREATE FUNCTION public.to_jsonb(pg_replication_slots) RETURNS bool ' || body;
END $do$`

// withPath makes path the default search_path of walrelay's sessions, but not of the test's.
func withPath(f *fixture.Fixture, path string) string {
	url := f.DB.URL()
	separator := "?"
	if strings.Contains(url, "?") {
		separator = "&"
	}
	url += separator + "options=-csearch_path%3D" + path
	f.Setenv("DATABASE_URL", url)
	return url
}

func expectNoCalls(t *testing.T, f *fixture.Fixture, sequence string) {
	t.Helper()
	if n := f.DB.Text(t, "SELECT CASE WHEN is_called THEN last_value ELSE 0 END FROM "+sequence); n != "0" {
		t.Errorf("%s counted %s calls", sequence, n)
	}
}

// setup is a way to run the relay.
type setup struct {
	name, migrate string
	settings      map[string]string
}

var setups = []setup{
	{"wal mark", "--partitioned", map[string]string{"OUTBOX_RETENTION": "1h", "RELAY_DEAD_LETTER_TOPIC": "letters.{service}"}},
	{"wal keep", "", map[string]string{"RELAY_AFTER_PUBLISH": "keep", "RELAY_KEEP_DEAD_LETTERS": "true", "RELAY_EXISTING_ROWS": "publish"}},
	{"polling delete", "--notify", map[string]string{"RELAY_MODE": "polling", "RELAY_AFTER_PUBLISH": "delete"}},
	{"polling exactly-once", "--hot", map[string]string{"RELAY_MODE": "polling", "RELAY_DELIVERY": "exactly-once", "OUTBOX_RETENTION": "1h"}},
	{"pool", "", map[string]string{"RELAY_MODE": "polling", "OUTBOX_TABLES": "public.outbox", "ROUTER_TOPIC": "{service}.{schema}"}},
}

func (s setup) fixture(t *testing.T) *fixture.Fixture {
	f := fixture.New(t, fixture.Bare())
	for name, value := range s.settings {
		f.Setenv(name, strings.ReplaceAll(value, "{service}", f.Service))
	}
	if s.settings["OUTBOX_TABLES"] != "" {
		f.Setenv("REPLICATION_SLOT", "")
		f.Setenv("REPLICATION_PUBLICATION", "")
	}
	return f
}

// exercise publishes, dead-letters, retries and discards rows, and runs the commands that act on a
// running relay. The table's rows need only these columns, and have the event ids that id formats.
func exercise(t *testing.T, f *fixture.Fixture, id string) {
	t.Helper()
	insert := func(n int, key, topic string) {
		f.DB.Exec(t, fmt.Sprintf("INSERT INTO public.outbox (event_id, aggregate_type, aggregate_id, event_type, payload, topic) "+
			"VALUES ('"+id+"', 'Order', '%s', 'created', '{}', %s)", n, key, topic))
	}

	deadLetters := func(want string) {
		t.Helper()
		f.DB.Eventually(fixture.Within(t, fixture.Limit), t, want, "SELECT count(*) FROM public.outbox_dead_letter WHERE letter_done_at IS NULL")
	}

	published := func(keys ...string) {
		t.Helper()
		_, err := f.Consumer(t).Until(fixture.Within(t, fixture.Limit), func(records []*kgo.Record) bool {
			return !slices.ContainsFunc(keys, func(key string) bool {
				return !slices.ContainsFunc(records, func(r *kgo.Record) bool { return string(r.Key) == key })
			})
		})
		if err != nil {
			t.Fatalf("wait for the keys %v: %v", keys, err)
		}
	}

	run := func(command string) {
		t.Helper()
		if slices.Contains(f.Environ(), "OUTBOX_TABLES=public.outbox") {
			command += " --pipeline public.outbox"
		}
		succeeds(t, f, command)
	}

	insert(1, "a", "NULL")
	relay := f.Binary(t).Ready(t)
	if slices.Contains(f.Environ(), "RELAY_MODE=wal") { // it polls until it can create the slot
		fixture.Await(t, "the relay streams", func() bool { return strings.Contains(relay.Log(), `"msg":"streaming"`) })
	}

	insert(2, "b", "'not a topic'")
	insert(3, "c", "'not a topic'")
	insert(4, "d", "NULL")
	deadLetters("2")
	published("a", "d")

	for _, command := range []string{"dead-letter list", "dead-letter show " + fmt.Sprintf(id, 2), "pause", "pause --status", "resume"} {
		run(command)
	}

	f.DB.Exec(t, "UPDATE public.outbox_dead_letter SET topic = NULL WHERE aggregate_id = 'b'")
	run("dead-letter retry --event-id " + fmt.Sprintf(id, 2))
	run("dead-letter discard --yes --event-id " + fmt.Sprintf(id, 3))
	deadLetters("0")
	published("a", "b", "d")
	after := f.Config(t).Relay.AfterPublish
	if after != "delete" {
		run("audit")
	}
	if after == "mark" {
		run("replay --event-id " + fmt.Sprintf(id, 1))
	}

	succeeds(t, f, "doctor")
	relay.Stop(t)
	for _, problem := range []string{"SQLSTATE", "session ended, "} {
		if strings.Contains(relay.Log(), problem) {
			t.Errorf("the relay logged %q:\n%s", problem, relay.Log())
		}
	}
}

const uuids = "00000000-0000-4000-8000-%012d"

// No session uses an application's function, operator, type or table in place of a built-in one, even
// if pg_catalog is last on the path.
func TestOverloadsAreNeverCalled(t *testing.T) {
	t.Parallel()
	template := harness.Postgres(t).Database(t) // a copy is much cheaper than creating thousands of functions again
	template.Exec(t, overloadsSQL)

	admin := &harness.Database{Server: template.Server, Name: "postgres"}
	admin.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM pg_stat_activity WHERE datname = '"+template.Name+"'")
	copyClauses := " TEMPLATE " + template.Name
	if template.Server.Major >= 15 {
		copyClauses += " STRATEGY file_copy" // as in the harness
	}

	for _, s := range setups {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			f := s.fixture(t)
			admin.Exec(t, "DROP DATABASE "+f.DB.Name)
			admin.Exec(t, "CREATE DATABASE "+f.DB.Name+copyClauses)
			withPath(f, "public,trap,pg_catalog")
			succeeds(t, f, "migrate up --functions "+s.migrate)

			for _, command := range []string{"migrate up", "migrate status", "migrate print", "migrate role", "inspect public.outbox"} {
				succeeds(t, f, command)
			}

			exercise(t, f, uuids)
			succeeds(t, f, "slot list")
			switch s.name {
			case "wal mark":
				if f.DB.Server.Major >= 15 { // shards need row filters
					relay := f.Binary(t).Ready(t)
					succeeds(t, f, "reshard 2")
					relay.Stop(t)
					succeeds(t, f, "reshard 1 --from-table")
				}
			case "wal keep":
				succeeds(t, f, "slot drop --yes")
				succeeds(t, f, "slot create --yes")
			case "polling delete":
				succeeds(t, f, "compare --for 1s --rate 10 --modes wal,polling+notify")
			}
			expectNoCalls(t, f, "trap.calls")
		})
	}
}

// The output of migrate print, and the Go packages, run in sessions that are not walrelay's. They leave
// the path of those sessions as it was.
func TestOverloadsAreNotCalledInOtherSessions(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Bare())
	ctx := fixture.Within(t, fixture.Limit)
	functions, err := migrations.Inbox(outbox.Table{Schema: "public", Name: "inbox"})
	if err != nil {
		t.Fatal(err)
	}

	f.DB.Exec(t, functions)
	f.DB.Exec(t, overloadsSQL)
	cfg, err := postgres.ParseURL(withPath(f, "public,trap,pg_catalog"))
	if err != nil {
		t.Fatal(err)
	}

	conn, err := pgx.ConnectConfig(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(ctx)

	o := migrations.Options{Table: f.Table, Columns: f.Config(t).Outbox.Columns, Publication: f.Slot, Partitioned: true}
	script, err := migrations.Print(o)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Exec(ctx, script); err != nil {
		t.Fatalf("run the printed migrations: %v", err)
	}

	o.Notify = true
	if _, err := migrations.Up(ctx, conn, o); err != nil {
		t.Fatal(err)
	}

	in, err := inbox.New(conn, inbox.Config{Consumer: "billing"})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := in.PruneOwn(ctx, 1000*time.Hour); err != nil {
		t.Error(err)
	}
	if _, err := in.Prune(ctx, 1000*time.Hour); err != nil {
		t.Error(err)
	}

	var path string
	if err := conn.QueryRow(ctx, "SHOW search_path").Scan(&path); err != nil || path != "public,trap,pg_catalog" {
		t.Errorf("the session's path is now %q (%v)", path, err)
	}
	expectNoCalls(t, f, "trap.calls")
}

// applicationSQL gives the relay's tables every kind of trigger, and a check, a default and an index that call
// a function. All of them need the schema app on the path. A sequence counts the calls with another path.
const applicationSQL = `
CREATE SCHEMA app;
CREATE SEQUENCE app.wrong_path;
CREATE TABLE app.fired (what text);
CREATE FUNCTION app.helper() RETURNS bool IMMUTABLE LANGUAGE sql AS 'SELECT true';
CREATE FUNCTION app.accept(anyelement) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS $$
BEGIN
  RETURN current_setting('application_name') <> 'walrelay' OR helper();
END $$;
CREATE FUNCTION app.note(what text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  IF current_setting('application_name') = 'walrelay' THEN
    IF current_setting('search_path') <> 'app,public' THEN
      PERFORM nextval('app.wrong_path');
    END IF;
    INSERT INTO fired SELECT what WHERE helper();
  END IF;
END $$;
CREATE FUNCTION app.on_write() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  PERFORM app.note(concat_ws(' ', tg_argv[0], tg_op, tg_name));
  RETURN coalesce(new, old);
END $$;
CREATE FUNCTION app.on_ddl() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM app.note(tg_tag); END $$;
DO $$
DECLARE
  name text;
BEGIN
  FOREACH name IN ARRAY '{outbox,outbox_dead_letter,walrelay_state}'::text[] LOOP
    EXECUTE format('CREATE TRIGGER first BEFORE INSERT OR UPDATE OR DELETE ON public.%1$I EXECUTE FUNCTION app.on_write(%1$L);
      CREATE TRIGGER each_row BEFORE INSERT OR UPDATE OR DELETE ON public.%1$I FOR EACH ROW EXECUTE FUNCTION app.on_write(%1$L);
      CREATE CONSTRAINT TRIGGER deferred AFTER INSERT OR UPDATE OR DELETE ON public.%1$I INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION app.on_write(%1$L)', name);
  END LOOP;
END $$;
ALTER TABLE public.walrelay_state ADD CHECK (app.accept(shard)), ADD accepted bool DEFAULT app.accept(random());
CREATE INDEX ON public.outbox_dead_letter (app.accept(letter_done_at));
`

// The application's code sees the path that the session started with, whatever the relay writes.
func TestTriggersSeeTheirSearchPath(t *testing.T) {
	t.Parallel()
	for _, s := range setups {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			f := s.fixture(t)
			if url := withPath(f, "app,public"); s.name == "polling delete" { // this form is applied after connecting
				f.Setenv("DATABASE_URL", strings.Replace(url, "options=-csearch_path%3D", "search_path=", 1))
			}

			succeeds(t, f, "migrate up "+s.migrate)
			f.DB.Exec(t, applicationSQL)
			want := []string{"outbox_dead_letter INSERT deferred", "outbox_dead_letter UPDATE first", "walrelay_state INSERT each_row"}
			switch s.name {
			case "wal mark":
				f.DB.Exec(t, "DROP TABLE "+daily.NewDay(f.Table, f.Config(t).Outbox.Columns, time.Now().AddDate(0, 0, 3)).Table.SQL())
				f.DB.Exec(t, daily.NewDay(f.Table, f.Config(t).Outbox.Columns, time.Now().AddDate(0, 0, -5)).SQL())
				f.DB.Exec(t, "DROP PUBLICATION "+f.Slot)
				want = append(want, "outbox UPDATE first", "outbox UPDATE deferred", "CREATE TABLE", "DROP TABLE", "CREATE PUBLICATION")
			case "polling delete":
				want = append(want, "outbox DELETE first", "outbox DELETE each_row", "outbox DELETE deferred")
			}

			f.DB.Exec(t, "CREATE EVENT TRIGGER on_ddl ON ddl_command_end EXECUTE FUNCTION app.on_ddl()")
			exercise(t, f, uuids)
			if s.settings["OUTBOX_RETENTION"] != "" {
				const expired, retentionTimeout = "date_trunc('day', now(), 'UTC') - interval '20 days'", 3 * time.Minute // a run may time out on a lock
				f.DB.Exec(t, "INSERT INTO "+f.Table.SQL()+" (aggregate_type, aggregate_id, event_type, payload, created_at, published_at) "+
					"VALUES ('Order', '1', 'created', '{}', "+expired+", "+expired+")")
				relay := f.Binary(t).Ready(t)
				f.DB.Eventually(fixture.Within(t, retentionTimeout), t, "0", "SELECT count(*) FROM outbox WHERE created_at = "+expired)
				for _, what := range want {
					f.DB.Eventually(fixture.Within(t, retentionTimeout), t, "t", "SELECT count(*) > 0 FROM app.fired WHERE what = '"+what+"'")
				}
				relay.Stop(t)
			}
			if s.name == "polling delete" {
				succeeds(t, f, "reshard 2 --from-table") // several writes in one transaction
			}
			if missing := f.DB.Text(t, "SELECT coalesce(string_agg(w, ', '), '') FROM unnest('{"+strings.Join(want, ",")+"}'::text[]) w "+
				"WHERE w NOT IN (SELECT what FROM app.fired)"); missing != "" {
				t.Errorf("these triggers did not fire: %s", missing)
			}
			expectNoCalls(t, f, "app.wrong_path")
		})
	}
}

// Switching to the application's path does not make PostgreSQL parse and plan a prepared statement again.
func TestWritesKeepTheirPlan(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Bare())
	ctx := fixture.Within(t, fixture.Limit)

	f.DB.Exec(t, `CREATE TABLE t (n int); CREATE SEQUENCE plans;
		CREATE FUNCTION planned() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN RETURN nextval('public.plans'); END$$;
		CREATE FUNCTION on_write() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN PERFORM FROM t; RETURN NULL; END$$;
		CREATE TRIGGER on_write AFTER INSERT ON t EXECUTE FUNCTION on_write();
		ALTER DATABASE `+f.DB.Name+` SET plan_cache_mode = force_generic_plan`)

	cfg, err := postgres.ParseDatabase(f.DB.URL(), nil)
	if err != nil {
		t.Fatal(err)
	}

	conn, err := postgres.Connect(ctx, cfg, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(ctx)

	const writes = 20
	for n := range writes {
		if _, err := postgres.Write(ctx, conn, "INSERT INTO public.t VALUES ($1::int + public.planned())", n); err != nil {
			t.Fatal(err)
		}
	}

	var plans int // other sessions can invalidate a plan too
	if err := conn.QueryRow(ctx, "SELECT last_value FROM public.plans").Scan(&plans); err != nil || plans >= writes {
		t.Errorf("%d writes were planned %d times (%v)", writes, plans, err)
	}
	t.Logf("%d writes were planned %d times", writes, plans)
}

// Key and status columns can have a type whose operators are in public. An overload for a domain over
// that type is not called.
func TestTypesOfExtensions(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ typ, mode string }{{"citext", "wal"}, {"ltree", "polling"}, {"ltree", "wal"}, {"label", "polling"}} {
		t.Run(c.typ+" "+c.mode, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Bare(), fixture.Set("RELAY_MODE", c.mode), fixture.Set("OUTBOX_RETENTION", "1h"),
				fixture.Set("OUTBOX_PENDING", "status=NEW"), fixture.Set("OUTBOX_PUBLISHED", "status=SENT"))

			f.DB.Exec(t, fmt.Sprintf(`CREATE EXTENSION citext; CREATE EXTENSION ltree; CREATE DOMAIN label AS citext; CREATE SEQUENCE calls;
				CREATE FUNCTION trap(label, label) RETURNS bool LANGUAGE sql AS $$SELECT nextval('public.calls') < 0$$;
				CREATE OPERATOR = (LEFTARG = label, RIGHTARG = label, FUNCTION = trap);
				CREATE TABLE outbox (id %[1]s PRIMARY KEY DEFAULT md5(random()::text)::%[1]s, event_id %[1]s NOT NULL, aggregate_type text NOT NULL,
					aggregate_id text NOT NULL, event_type text NOT NULL, payload jsonb, topic text, status %[1]s NOT NULL DEFAULT 'NEW',
					created_at timestamptz NOT NULL DEFAULT now(), published_at timestamptz)`, c.typ))

			succeeds(t, f, "migrate up")
			exercise(t, f, "Event%d")
			id := f.DB.Text(t, "SELECT id FROM outbox WHERE aggregate_id = 'a' AND status::text = 'SENT'")
			succeeds(t, f, "replay --from-id "+id+" --to-id "+id)
			if c.typ != "ltree" { // the comparison is the type's, not that of text
				expectOutput(t, f, "replay --dry-run --event-id EVENT1", "1 in all")
			}
			expectNoCalls(t, f, "calls")
		})
	}
}

// Code of the application that runs while PostgreSQL resolves or plans a statement of ours cannot have
// its path. The error names the function and the fix.
func TestFunctionsThatNeedTheirOwnSearchPath(t *testing.T) {
	t.Parallel()
	const fix = "SET search_path FROM CURRENT"
	f := fixture.New(t, fixture.Bare(), fixture.Set("RELAY_MODE", "polling"))
	f.DB.Exec(t, `CREATE TABLE ddl_log (tag text);
		CREATE FUNCTION log_ddl() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO ddl_log VALUES (tg_tag); END';
		CREATE EVENT TRIGGER log_ddl ON ddl_command_end EXECUTE FUNCTION log_ddl()`)
	expectOutput(t, f, "migrate up", "log_ddl() line 1")
	expectOutput(t, f, "migrate up", fix)
	f.DB.Exec(t, "ALTER FUNCTION log_ddl "+fix)
	succeeds(t, f, "migrate up")

	f.DB.Exec(t, `CREATE FUNCTION inner_key(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT lower($1)';
		CREATE FUNCTION outer_key(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT inner_key($1)';
		CREATE INDEX ON outbox (outer_key(aggregate_id))`)
	expectOutput(t, f, "run", fix)

	f.Setenv("RELAY_MODE", "wal")
	f.Setenv("RELAY_AFTER_PUBLISH", "keep") // without a trial update, the first query fails
	relay := f.Relay(t)
	relay.Await(t, fix)
	relay.Stop(t)
	f.Setenv("RELAY_AFTER_PUBLISH", "")
	f.DB.Exec(t, "ALTER FUNCTION outer_key "+fix)
	exercise(t, f, uuids)
}
