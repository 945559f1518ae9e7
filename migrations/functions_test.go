package migrations

import (
	"errors"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/outbox"
	"walrelay/test/harness"
)

// withFunctions installs the outbox and the functions. The service connection has only EXECUTE.
func withFunctions(t *testing.T, db *harness.Database, o Options) (owner, service *pgx.Conn) {
	t.Helper()
	owner = db.Connect(t)
	o.Functions = true
	up(t, owner, o, "applied-now applied-now applied-now applied-now applied-now applied-now applied-now applied-now")
	return owner, executor(t, db, owner)
}

func executor(t *testing.T, db *harness.Database, owner *pgx.Conn) *pgx.Conn {
	t.Helper()
	role := harness.Name(t)
	exec(t, owner, `create role `+role+`; grant execute on all functions in schema public to `+role)
	t.Cleanup(func() { db.DropRole(t, role) })
	conn := db.Connect(t)
	exec(t, conn, `set role `+role)
	return conn
}

func text(t *testing.T, conn *pgx.Conn, sql string, args ...any) string {
	t.Helper()
	var got *string
	if err := conn.QueryRow(t.Context(), `select (`+sql+`)::text`, args...).Scan(&got); err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	if got == nil {
		return "NULL"
	}
	return *got
}

// refuses checks that a statement fails with this SQLSTATE and message substring.
func refuses(t *testing.T, conn *pgx.Conn, sql, code, words string) {
	t.Helper()
	_, err := conn.PgConn().Exec(t.Context(), sql).ReadAll()
	var pg *pgconn.PgError
	if !errors.As(err, &pg) || pg.Code != code || !strings.Contains(pg.Message, words) {
		t.Errorf("%.120s\n got %v\nwant %s %s", sql, err, code, words)
	}
	if _, err := conn.Exec(t.Context(), `rollback`); err != nil {
		t.Fatal(err)
	}
}

func TestAppendFunction(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		owner, service := withFunctions(t, server.Database(t), defaults(t))
		for _, call := range []string{
			`'Order', '42', 'Created', '{"a": 1}'`,
			`'Order'::varchar, '42'::varchar, 'Created'::varchar, '{"a": 1}'::varchar`,
			`'Order', 42, 'Created', json_build_object('a', 1)`,
			`'Order', 42::bigint, 'Created', '{"a": 1}'::jsonb`,
			`'Order', '42', 'Created', '{"a": 1}'::bytea`,
			`'Order', '42', 'Created', '{"a": 1}', '{"h": "x"}', 'key', 'topic', '01930000-0000-7000-8000-00000000002a'`,
		} {
			id := text(t, service, `outbox_append(`+call+`)`)
			got := text(t, owner, `select concat_ws(' ', aggregate_type, aggregate_id, event_type, payload) from outbox where event_id = $1::text::uuid`, id)
			if got != `Order 42 Created {"a": 1}` {
				t.Errorf("%s wrote %s", call, got)
			}
		}

		if got := text(t, owner,
			`select concat_ws(' ', headers, partition_key, topic, event_id) `+
				`from outbox where topic is not null`); got != `{"h": "x"} key topic 01930000-0000-7000-8000-00000000002a` {
			t.Errorf("the optional arguments were stored as %s", got)
		}
		if got := text(t, owner, `select payload is null from outbox where event_id = $1::text::uuid`,
			text(t, service, `outbox_append('Order', '42', 'Deleted', null)`)); got != "true" {
			t.Error("a NULL payload was not stored as a tombstone")
		}
		if got := text(t, owner, `select headers is null from outbox where event_id = $1::text::uuid`,
			text(t, service, `outbox_append('Order', 42, 'Created', '{}', headers => '[]')`)); got != "true" {
			t.Error("an empty array was not stored as NULL headers")
		}

		before := text(t, owner, `select count(*) from outbox`)
		for call, words := range map[string]string{
			`null, '1', 'e', '{}'`:                                         "outbox_append: aggregate_type is empty",
			`'a', '', 'e', '{}'`:                                           "outbox_append: aggregate_id is empty",
			`'a', repeat('x', 1000000), 'e', '{}'`:                         "aggregate_id is 1000000 bytes long, 4096 at most",
			`'a', '1', 'e', '{}', headers => '[1]'`:                        "headers must be a JSON object",
			`'a', '1', 'e', '{}', null, E'\\' || 'x' || repeat('x', 5000)`: "partition_key is 5002 bytes long",
		} {
			refuses(t, service, `select outbox_append(`+call+`)`, "22023", words)
		}

		refuses(t, service, `select outbox_append('a', '1', 'e', 'no JSON')`, "22P02", "invalid input syntax for type json")
		refuses(t, service, `insert into outbox (aggregate_type) values ('a')`, "42501", "permission denied for table outbox")
		if after := text(t, owner, `select count(*) from outbox`); after != before {
			t.Errorf("rejected calls changed the row count from %s to %s", before, after)
		}
	})
}

func TestAppendManyFunction(t *testing.T) {
	owner, service := withFunctions(t, database(t), defaults(t))
	ids := text(t, service, `select string_agg(id::text, ' ' order by n) from outbox_append_many('[
		{"aggregate_type": "Order", "aggregate_id": 7, "event_type": "Created", "payload": {"it''s": "\"quoted\""}, "headers": {"h": "x"}},
		{"aggregate_type": "Order", "aggregate_id": "7", "event_type": "Deleted", "payload": null, "headers": [], "topic": "t", "partition_key": "k"}]')
		with ordinality e (id, n)`)

	want := text(t, owner, `select string_agg(event_id::text, ' ' order by id) from outbox`)
	if ids != want || len(ids) != 2*36+1 {
		t.Errorf("the ids are %s; in the table, in its order: %s", ids, want)
	}
	if got := text(t, owner,
		`select string_agg(concat_ws(' ', aggregate_id, event_type, payload, headers, topic, partition_key), '; ' order by id) `+
			`from outbox`); got != `7 Created {"it's": "\"quoted\""} {"h": "x"}; 7 Deleted t k` {
		t.Errorf("stored rows: %s", got)
	}

	good := `{"aggregate_type": "a", "aggregate_id": "1", "event_type": "e"}`
	for events, words := range map[string]string{
		`{}`:                                     "expected a JSON array of events",
		`[` + good + `, 1]`:                      "event 2 is not a JSON object",
		`[` + good + `, {"aggregateType": "a"}]`: "event 2 has unknown field aggregateType: use aggregate_type, ",
		`[` + good + `, {"aggregate_type": "a", "event_type": "e"}]`: "event 2: aggregate_id is empty",
	} {
		refuses(t, service, `select outbox_append_many('`+events+`')`, "22023", words)
	}

	if got := text(t, owner, `select count(*) from outbox`); got != "2" {
		t.Errorf("%s rows: a rejected batch was partly written", got)
	}
}

// The functions adapt to an existing table's names, types and missing columns.
func TestFunctionsFollowTheTable(t *testing.T) {
	db := database(t)
	owner := db.Connect(t)
	exec(t, owner, `create schema "Shop"; create type "Shop".kind as enum ('Order');
		create table "Shop"."my ""events" (nr bigserial primary key, "%s id" uuid not null unique, kind "Shop".kind not null, aggregate_id bigint not null,
		event_type varchar(7) not null, payload bytea, at timestamptz not null, published_at timestamptz);`)

	o := defaults(t)
	o.Functions = true
	o.Chosen = true
	o.Table = outbox.Table{Schema: "Shop", Name: `my "events`}
	o.Columns.ID = "nr"
	o.Columns.EventID = "%s id"
	o.Columns.AggregateType = "kind"
	o.Columns.CreatedAt = "at"
	up(t, owner, o, "found applied-now applied-now applied-now applied-now applied-now applied-now applied-now")
	const append = `"Shop"."my ""events_append"`
	text(t, owner, append+`('Order', 42, 'Created', '{"path": "C:\\x"}')`)
	text(t, owner, append+`('Order', 42, 'Created', '\x00ff'::bytea)`)
	got := text(t, owner, `select string_agg(concat_ws(' ', kind, aggregate_id, encode(payload, 'escape')), '; ' order by nr) from "Shop"."my ""events"`)
	if got != `Order 42 {"path": "C:\\\\x"}; Order 42 \000\377` {
		t.Errorf("stored rows: %s", got)
	}
	refuses(t, owner, `select `+append+`('Order', 42, 'Created', '{}', topic => 't')`, "22023", `topic is given, and "Shop"."my ""events" has no column topic`)
	refuses(t, owner, `select `+append+`('Order', 42, 'TooLongForIt', '{}')`, "22001", "value too long")

	exec(t, owner, `alter table "Shop"."my ""events" add topic text`)
	up(t, owner, o, "found applied applied applied applied applied applied-now applied-now")
	text(t, owner, append+`('Order', 42, 'Created', '{}', topic => 't')`)

	exec(t, owner, `alter table "Shop"."my ""events" add tenant text not null default ''; alter table "Shop"."my ""events" alter tenant drop default`)
	if _, err := Up(t.Context(), owner, o); err == nil || !strings.Contains(err.Error(), "it has no value for tenant") {
		t.Errorf("a column that no function can fill in: %v", err)
	}
}

func TestClaim(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		_, consumer := withFunctions(t, server.Database(t), defaults(t))
		testClaim(t, consumer)
		exec(t, consumer, `begin; select inbox_claim('mail', 'e1')`)
		if got := text(t, consumer, `inbox_claim('billing', 'e1')`); got != "false" {
			t.Errorf("claiming a duplicate returned %s", got)
		}
		exec(t, consumer, `commit`)

		const autocommit = "inbox_claim was called outside of a transaction"
		refuses(t, consumer, `select inbox_claim('billing', 'e2')`, "25P01", autocommit)
		if _, err := consumer.Exec(t.Context(), `select inbox_claim($1, $2)`, "billing", "e2"); err == nil || !strings.Contains(err.Error(), autocommit) {
			t.Errorf("a prepared claim in autocommit mode: %v", err)
		}
		// Claims succeed in an explicit transaction, or in one statement together with their
		// effect.
		exec(t, consumer, `begin; select inbox_claim('billing', 'e2'); commit`)
		exec(t, consumer, `create temp table effect (id text)`)
		exec(t, consumer, `with claim as (select inbox_claim('billing', 'e3') as new) insert into effect select 'e3' from claim where new`)
	})
}

// testClaim claims e1 for billing and checks that invalid arguments are rejected.
func testClaim(t *testing.T, consumer *pgx.Conn) {
	t.Helper()
	exec(t, consumer, `begin`)
	if got := text(t, consumer, `inbox_claim('billing', 'e1')`); got != "true" {
		t.Errorf("claiming a new event returned %s", got)
	}

	exec(t, consumer, `rollback`)
	exec(t, consumer, `begin`)
	if got := text(t, consumer, `inbox_claim('billing', 'e1')`); got != "true" {
		t.Errorf("after a rollback the event is %s", got)
	}

	exec(t, consumer, `commit; begin`)
	if got := text(t, consumer, `inbox_claim('billing', 'e1')`); got != "false" {
		t.Errorf("claiming a duplicate returned %s", got)
	}

	exec(t, consumer, `rollback`)
	refuses(t, consumer, `begin; select inbox_claim('billing', null)`, "22023", "the event has no id")
	refuses(t, consumer, `begin; select inbox_claim('billing', '')`, "22023", "the event has no id")
	refuses(t, consumer, `begin; select inbox_claim('', 'e2')`, "22023", "the consumer has no name")
	refuses(t, consumer, `begin; select inbox_claim('billing', repeat('x', 1000000))`, "22023", "longer than 2000 bytes")
}

// A dead letter blocks later events of its key until it is handled.
func TestDeadLetterBlocksKey(t *testing.T) {
	_, consumer := withFunctions(t, database(t), defaults(t))
	const deadLetter = `select inbox_set_aside('billing', '%s', 'orders', '42', '{}', '{"h": "x"}', 'no such customer');`
	exec(t, consumer, strings.ReplaceAll(deadLetter, "%s", "e1"))
	exec(t, consumer, strings.ReplaceAll(deadLetter, "%s", "e1")) // a second failure
	refuses(t, consumer, `begin; select inbox_claim('billing', 'e2', 'orders', '42')`,
		"WR001", "event e2 is blocked: an earlier event of its key is dead-lettered")
	exec(t, consumer, strings.ReplaceAll(deadLetter, "%s", "e2"))
	exec(t, consumer, `begin; select inbox_claim('billing', 'e3', 'orders', '43'); select inbox_claim('mail', 'e2', 'orders', '42'); commit`)
	refuses(t, consumer, `begin; select inbox_claim('billing', 'e2', 'orders', '42')`, "WR001", "event e2 is blocked")
	exec(t, consumer, `begin; select inbox_claim('billing', 'e1', 'orders', '42'); commit`)
	exec(t, consumer, `begin; select inbox_claim('billing', 'e2', 'orders', '42'); select inbox_claim('billing', 'e4', 'orders', '42'); commit`)
}

// The inbox works without an outbox, on an existing table.
func TestExistingInboxTable(t *testing.T) {
	db := database(t)
	owner := db.Connect(t)
	sql, err := Inbox(outbox.Table{Schema: "public", Name: "inbox"})
	if err != nil {
		t.Fatal(err)
	}

	exec(t, owner, `create table inbox (event_id text, topic varchar(200) not null, processed_at timestamp default now())`)
	refuses(t, owner, sql, "P0001", "has no unique key on event_id")
	exec(t, owner, `alter table inbox add primary key (event_id); insert into inbox values ('e0', 'orders')`)
	exec(t, owner, sql)
	exec(t, owner, sql)
	consumer := executor(t, db, owner)
	testClaim(t, consumer)
	exec(t, consumer, `begin`)
	if got := text(t, consumer, `inbox_claim('billing', 'e0')`); got != "false" {
		t.Errorf("an event that was handled before is %s", got)
	}

	exec(t, consumer, `rollback`)
	if got := text(t, owner,
		`select string_agg(topic || ' ' || (processed_at > now() - interval '1 day'), '; ' order by event_id) from inbox`); got != "orders true; billing true" {
		t.Errorf("the table has %s", got)
	}
	if got := text(t, consumer, `inbox_prune('0 s')`); got != "2" {
		t.Errorf("pruned %s claims", got)
	}

	// An existing inbox table with uuid ids and a different name.
	exec(t, owner, `create table done (event_id uuid primary key, topic text)`)
	if sql, err = Inbox(outbox.Table{Schema: "public", Name: "done"}); err != nil {
		t.Fatal(err)
	}

	exec(t, owner, sql)
	exec(t, owner, `begin`)
	if got := text(t, owner, `done_claim('billing', '01930000-0000-7000-8000-00000000002a'::uuid)`) + text(t, owner,
		`done_claim('billing', '01930000-0000-7000-8000-00000000002A')`); got != "truefalse" {
		t.Errorf("the same uuid twice is %s", got)
	}
	exec(t, owner, `commit`)
}
