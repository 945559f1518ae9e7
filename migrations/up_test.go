package migrations

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/daily"
	"walrelay/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }

// database returns a new database on a shared server.
func database(t *testing.T) *harness.Database {
	t.Helper()
	return harness.Postgres(t).Database(t)
}

func states(steps []Step) string {
	var out []string
	for _, s := range steps {
		word := string(s.State)
		if s.Changed {
			word += "-now"
		}
		out = append(out, word)
	}
	return strings.Join(out, " ")
}

func up(t *testing.T, conn *pgx.Conn, o Options, want string) []Step {
	t.Helper()
	steps, err := Up(t.Context(), conn, o)
	if err != nil {
		t.Fatalf("up: %v", err)
	}
	if got := states(steps); got != want {
		t.Fatalf("up: got %q, want %q: %+v", got, want, steps)
	}
	return steps
}

func exec(t *testing.T, conn *pgx.Conn, sql string) {
	t.Helper()
	if _, err := conn.PgConn().Exec(t.Context(), sql).ReadAll(); err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
}

func TestUpIsIdempotent(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		testUp(t, server.Database(t).Connect(t))
	})
}

func testUp(t *testing.T, conn *pgx.Conn) {
	o := defaults(t)
	steps, err := Status(t.Context(), conn, o)
	if err != nil || states(steps) != "pending pending pending pending pending pending" {
		t.Fatalf("status of an empty database: %q, %v", states(steps), err)
	}
	up(t, conn, o, "applied-now applied-now applied-now applied-now applied-now applied-now")
	up(t, conn, o, "applied applied applied applied applied applied")

	exec(t, conn, `insert into outbox (aggregate_type, aggregate_id, event_type, payload, headers)
		values ('order', '1', 'created', '{}', '{"a":"b"}')`)
	if _, err := conn.Exec(t.Context(), `insert into outbox (aggregate_type, aggregate_id, event_type, headers)
		values ('order', '1', 'created', '[1]')`); err == nil {
		t.Error("headers that are not an object were accepted")
	}

	// A second publication or table is migrated independently of the first.
	second := o
	second.Publication = "other"
	up(t, conn, second, "applied applied-now applied applied applied applied")
	second.Table.Name = "outbox2"
	if _, err := Up(t.Context(), conn, second); err == nil || !strings.Contains(err.Error(), "does not include public.outbox2") {
		t.Errorf("a publication of another table was accepted: %v", err)
	}
	up(t, conn, o, "applied applied applied applied applied applied")

	exec(t, conn, `drop publication walrelay`)
	steps = up(t, conn, o, "applied applied-now applied applied applied applied")
	if len(steps[1].Notes) == 0 {
		t.Error("no note reports the dropped publication")
	}
}

// The trigger is created on request, notifies once per transaction, and is reported if disabled.
func TestNotify(t *testing.T) {
	db := database(t)
	conn := db.Connect(t)
	o := defaults(t)
	up(t, conn, o, "applied-now applied-now applied-now applied-now applied-now applied-now")
	o.Notify = true
	up(t, conn, o, "applied applied applied-now applied applied applied applied")
	o.Notify = false
	up(t, conn, o, "applied applied applied applied applied applied applied")

	listener := db.Connect(t)
	exec(t, listener, `do $$ begin execute format('listen walrelay_%s', 'outbox'::regclass::oid); end $$`)
	exec(t, conn, `begin; insert into outbox (aggregate_type, aggregate_id, event_type) values ('a', '1', 'c');
		insert into outbox (aggregate_type, aggregate_id, event_type) select 'a', n::text, 'c' from generate_series(1, 10) n; commit`)
	n, err := listener.WaitForNotification(t.Context())
	if err != nil || n.Payload != "" {
		t.Fatalf("notified of %v, %v", n, err)
	}

	exec(t, conn, `select pg_notify('walrelay_' || 'outbox'::regclass::oid, 'the end')`)
	if n, err = listener.WaitForNotification(t.Context()); err != nil || n.Payload != "the end" {
		t.Errorf("notified again: %v, %v", n, err)
	}

	exec(t, conn, `alter table outbox disable trigger walrelay_notify`)
	steps := up(t, conn, o, "applied applied applied applied applied applied applied")
	if notes := strings.Join(steps[2].Notes, ""); !strings.Contains(notes, "enable trigger") {
		t.Errorf("notes of a disabled trigger: %q", notes)
	}
}

// A partitioned table is created once, with any name, and later recognised without the option.
func TestPartitioned(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		conn := server.Database(t).Connect(t)
		exec(t, conn, `create schema "Odd Schema"; set timezone = 'Pacific/Kiritimati'`)
		for i, table := range []outbox.Table{{Schema: "public", Name: "outbox"}, {Schema: "Odd Schema", Name: `it's %I "x" $$ ` + strings.Repeat("é", 20)}} {
			o := defaults(t)
			o.Table = table
			o.Partitioned = true
			o.Notify = true
			o.Payload = "bytea"
			o.Publication = fmt.Sprint("publication ", i)
			o.Columns.CreatedAt = "Made At"
			o.Columns.EventID = "it's"
			up(t, conn, o, "applied-now applied-now applied-now applied-now applied-now applied-now applied-now")
			up(t, conn, o, "applied applied applied applied applied applied applied")
			o.Partitioned = false
			o.Notify = false
			o.Payload = ""
			steps, err := Status(t.Context(), conn, o)
			if err != nil || states(steps) != "applied applied applied applied applied applied applied" || !strings.Contains(steps[0].Makes, "partitioned by day") {
				t.Errorf("status: %+v, %v", steps, err)
			}

			for _, step := range steps {
				if len(step.Notes) > 0 {
					t.Errorf("notes: %q", step.Notes)
				}
			}
			exec(t, conn, `set timezone = 'UTC'`)
			testDailyPartitions(t, conn, o)
		}
	})
}

// testDailyPartitions checks that package daily recognises the partitions and can add another.
func testDailyPartitions(t *testing.T, conn *pgx.Conn, o Options) {
	t.Helper()
	rows, err := conn.Query(t.Context(), `select n.nspname::text, c.relname::text, pg_get_expr(c.relpartbound, c.oid) from pg_inherits i
		join pg_class c on c.oid = i.inhrelid join pg_namespace n on n.oid = c.relnamespace where i.inhparent = $1::text::regclass order by c.oid`, o.Table.SQL())
	if err != nil {
		t.Fatal(err)
	}

	now := time.Now()
	var partition outbox.Table
	var bound string
	var days []daily.Day
	_, err = pgx.ForEachRow(rows, []any{&partition.Schema, &partition.Name, &bound}, func() error {
		if day, ok := daily.ParseDay(o.Table, o.Columns, partition, bound); ok {
			days = append(days, day)
		} else if bound != "DEFAULT" {
			t.Errorf("partition %s %s is not a daily partition", partition, bound)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	first := daily.NewDay(o.Table, o.Columns, now.AddDate(0, 0, -1))
	if len(days) != daily.DaysAhead+2 || days[0] != first && days[0].Start.After(first.Start) {
		t.Fatalf("%d days, the first is %+v", len(days), days[0])
	}

	// A new partition must inherit the columns and constraints that the user has added.
	exec(t, conn, `alter table `+o.Table.SQL()+` add column size int generated always as (octet_length(payload)) stored, add check (aggregate_type <> '')`)
	exec(t, conn, daily.NewDay(o.Table, o.Columns, days[0].Start.AddDate(0, 0, -1)).SQL())
	var options int
	if err := conn.QueryRow(t.Context(),
		`select count(distinct (c.reloptions, t.reloptions)) from pg_inherits i join pg_class c on c.oid = i.inhrelid join pg_class t on t.oid = c.reltoastrelid
		where i.inhparent = $1::text::regclass`, o.Table.SQL()).Scan(&options); err != nil || options != 1 {
		t.Errorf("partitions have different autovacuum settings: %d, %v", options, err)
	}
}

// An existing table is not converted, and one that the user partitioned is not reported as daily.
func TestPartitionedAppliesOnlyToNewTables(t *testing.T) {
	conn := database(t).Connect(t)
	o := defaults(t)
	up(t, conn, o, "applied-now applied-now applied-now applied-now applied-now applied-now")
	o.Partitioned = true
	if _, err := Up(t.Context(), conn, o); err == nil || !strings.Contains(err.Error(), "omit --partitioned") {
		t.Errorf("got %v", err)
	}

	exec(t, conn, `drop table outbox; drop publication walrelay`)
	up(t, conn, o, "applied-now applied-now applied applied applied applied")
	exec(t, conn, `drop table outbox; drop publication walrelay`)
	o.Partitioned = false
	up(t, conn, o, "applied-now applied-now applied applied applied applied")

	o.Table.Name = "theirs"
	o.Publication = "theirs"
	exec(t, conn, `create table theirs (like outbox) partition by range (created_at); create index on theirs (id)`)
	steps := up(t, conn, o, "found applied-now applied applied-now applied-now applied-now")
	if steps[0].Makes != "table public.theirs" {
		t.Errorf("it is called %q", steps[0].Makes)
	}
}

// As with an identity column, a writer needs INSERT on the table and nothing else.
func TestPartitionedNeedsOnlyInsertPrivilege(t *testing.T) {
	conn := database(t).Connect(t)
	o := defaults(t)
	o.Partitioned = true
	up(t, conn, o, "applied-now applied-now applied-now applied-now applied-now applied-now")
	role := fmt.Sprintf("writer_%d", time.Now().UnixNano())
	exec(t, conn, `create role `+role+`; grant insert on outbox to `+role+`; set role `+role)
	exec(t, conn, `insert into outbox (aggregate_type, aggregate_id, event_type) values ('a', '1', 'c')`)
	exec(t, conn, `reset role; drop owned by `+role+`; drop role `+role)
	_, err := conn.Exec(t.Context(), `insert into outbox (aggregate_type, aggregate_id, event_type, event_id) select 'a', '1', 'c', event_id from outbox`)
	if err == nil {
		t.Error("an event id was accepted twice in a day")
	}
}

// The plain table and the daily partitions use the same autovacuum settings.
func TestPartitionsHaveTheStorageOfTheTable(t *testing.T) {
	text, err := files.ReadFile(plainFile)
	if err != nil {
		t.Fatal(err)
	}

	set := regexp.MustCompile(`(?m)^  [a-z.]*vacuum[a-z_]* = `).FindAllString(string(text), -1)
	if want := strings.Count(daily.Storage, "="); len(set) != want {
		t.Errorf("the plain file sets %d parameters, want %d", len(set), want)
	}

	for setting := range strings.SplitSeq(daily.Storage, ", ") {
		if !strings.Contains(string(text), setting) {
			t.Errorf("the plain file lacks %s", setting)
		}
	}
}

func TestEveryPayloadTypeAndOddNames(t *testing.T) {
	conn := database(t).Connect(t)
	exec(t, conn, `create schema "Odd Schema"`)
	for _, payload := range []string{"jsonb", "json", "text", "bytea"} {
		o := defaults(t)
		o.Table = outbox.Table{Schema: "Odd Schema", Name: payload + ` "x" -- ` + strings.Repeat("y", 40)}
		o.Publication = "pub " + payload
		o.Columns.EventType = "type"
		o.Payload = payload
		want := "applied-now applied-now applied applied-now applied-now applied-now" // the tables of a schema share walrelay_state
		if payload == "jsonb" {
			want = "applied-now applied-now applied-now applied-now applied-now applied-now"
		}

		up(t, conn, o, want)
		o.Payload = "jsonb"
		if _, err := Up(t.Context(), conn, o); (err == nil) != (payload == "jsonb") {
			t.Errorf("asked for jsonb, found %s: %v", payload, err)
		}
	}
}

func TestExistingTableIsDescribedNotAltered(t *testing.T) {
	conn := database(t).Connect(t)
	exec(t, conn, `create table outbox (id bigserial primary key, uid uuid, aggregate_type text, aggregate_id uuid,
		event_type varchar(20), payload json, published_at timestamptz)`)
	o := defaults(t)
	if _, err := Up(t.Context(), conn, o); err == nil || !strings.Contains(err.Error(), "OUTBOX_COLUMN_EVENT_ID") {
		t.Fatalf("a table without the event id was accepted: %v", err)
	}

	o.Columns.EventID = "uid"
	steps := up(t, conn, o, "found applied-now applied-now applied-now applied-now applied-now")
	if notes := strings.Join(steps[0].Notes, "\n"); !strings.Contains(notes, "left unchanged") || !strings.Contains(notes, `no column "headers"`) {
		t.Errorf("notes: %s", notes)
	}

	up(t, conn, o, "found applied applied applied applied applied")
	exec(t, conn, `alter table outbox alter event_type type numeric using 1`)
	if _, err := Up(t.Context(), conn, o); err == nil || !strings.Contains(err.Error(), `"event_type"`) {
		t.Errorf("a numeric event type was accepted: %v", err)
	}
}

func TestChecksumMismatch(t *testing.T) {
	conn := database(t).Connect(t)
	o := defaults(t)
	up(t, conn, o, "applied-now applied-now applied-now applied-now applied-now applied-now")
	exec(t, conn, `update walrelay_migrations set checksum = 'x' where version = 1`)
	if _, err := Up(t.Context(), conn, o); err == nil || !strings.Contains(err.Error(), "0001_outbox: was changed") {
		t.Errorf("got %v", err)
	}
}

func TestFailedMigrationRollsBack(t *testing.T) {
	conn := database(t).Connect(t)
	o := defaults(t)
	all, err := All(o)
	if err != nil {
		t.Fatal(err)
	}
	if err := createHistory(t.Context(), conn, defaults(t)); err != nil {
		t.Fatal(err)
	}

	all[0].SQL += "perform 1/0;"
	var pg *pgconn.PgError
	if err := apply(t.Context(), conn, o, all[0]); !errors.As(err, &pg) || pg.Code != "22012" {
		t.Fatalf("got %v", err)
	}
	up(t, conn, o, "applied-now applied-now applied-now applied-now applied-now applied-now")
}

func TestConcurrentUpAppliesOnce(t *testing.T) {
	db := database(t)
	var conns []*pgx.Conn
	for range 4 {
		conns = append(conns, db.Connect(t))
	}

	changed := make([]int, len(conns))
	var wg sync.WaitGroup
	for i, conn := range conns {
		wg.Go(func() {
			steps, err := Up(t.Context(), conn, defaults(t))
			if err != nil {
				t.Errorf("up %d: %v", i, err)
			}
			for _, s := range steps {
				if s.Changed {
					changed[i]++
				}
			}
		})
	}

	wg.Wait()
	sum := 0
	for _, n := range changed {
		sum += n
	}
	if sum != 6 {
		t.Errorf("6 files were applied %d times: %v", sum, changed)
	}
}

func TestLockErrorReportsHolder(t *testing.T) {
	db := database(t)
	holder := db.Connect(t)
	unlock, err := lock(t.Context(), holder, "public", lockWait)
	if err != nil {
		t.Fatal(err)
	}

	other := db.Connect(t)
	_, err = lock(t.Context(), other, "public", 0)
	if want := fmt.Sprintf("pid %d (", holder.PgConn().PID()); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %s", err, want)
	}
	if err := unlock(); err != nil {
		t.Fatal(err)
	}
	if unlock, err = lock(t.Context(), other, "public", 0); err != nil {
		t.Fatal(err)
	}
	if err := unlock(); err != nil {
		t.Fatal(err)
	}
}

// The role has exactly the privileges that each mode needs.
func TestRoleHasLeastPrivilege(t *testing.T) {
	owner := database(t).Connect(t)
	o := defaults(t)
	up(t, owner, o, "applied-now applied-now applied-now applied-now applied-now applied-now")
	exec(t, owner, `insert into outbox (aggregate_type, aggregate_id, event_type) values ('a', '1', 'b')`)
	role := fmt.Sprintf("relay role %d", time.Now().UnixNano())
	t.Cleanup(func() {
		ctx := context.Background()
		_, err := owner.PgConn().Exec(ctx, `drop owned by `+postgres.Ident(role)+`; drop role `+postgres.Ident(role)).ReadAll()
		if err != nil {
			t.Error(err)
		}
	})

	for i, mode := range []string{"mark in polling", "mark with retention", "delete", "keep", "mark"} {
		after, how, _ := strings.Cut(mode, " ")
		polling := how == "in polling"
		o.Polling = polling
		o.Retention = how == "with retention"
		sql, err := Role(o, role, after)
		if err != nil {
			t.Fatal(err)
		}

		exec(t, owner, sql)
		exec(t, owner, sql) // the script is idempotent
		relay := connectAs(t, owner, role)
		for statement, allowed := range map[string]bool{
			`select count(*) from outbox where published_at is null`:                          true,
			`select id from outbox for update skip locked`:                                    mode != "keep",
			`update outbox set published_at = now() where published_at is null`:               mode != "keep",
			`delete from outbox where id < 0`:                                                 mode == "delete" || o.Retention,
			`update outbox set payload = '{}'`:                                                false,
			`insert into outbox (aggregate_type, aggregate_id, event_type) values ('','','')`: false,
			`truncate outbox`:                            false,
			`select pg_try_advisory_lock(1, 0)`:          true,
			`select slot_name from pg_replication_slots`: true,
			// A temporary slot outlives its connection briefly, so each name is unique.
			fmt.Sprintf(`select pg_create_logical_replication_slot('walrelay_role_test_%d', 'pgoutput', true)`, i): !polling,
			`select system_identifier from pg_control_system()`:                                                    true,
			`select pg_logical_emit_message(true, 'walrelay', 'sweep')`:                                            true,
			`insert into walrelay_state (outbox, table_oid, system_id, phase) ` +
				`values ('x', 1, 1, 'polling') on conflict (outbox, shard) do update set phase = 'copying'`: true,
			`select from outbox_dead_letter`: true,
			`delete from walrelay_state`:     false,
			`delete from outbox_dead_letter`: mode != "keep",
		} {
			_, err := relay.Exec(t.Context(), statement)
			if (err == nil) != allowed {
				t.Errorf("%s: %s: allowed %v, got %v", mode, statement, allowed, err)
			}
		}

		if err := relay.Close(t.Context()); err != nil {
			t.Error(err)
		}
		exec(t, owner, `drop owned by `+postgres.Ident(role)) // the script revokes nothing
	}
}

// connectAs connects to the same database as another user.
func connectAs(t *testing.T, like *pgx.Conn, user string) *pgx.Conn {
	t.Helper()
	cfg := like.Config().Copy()
	cfg.User = user
	conn, err := pgx.ConnectConfig(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	return conn
}
