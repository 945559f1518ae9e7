package migrations

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/checkpoint"
)

func TestAppendOnExistingTables(t *testing.T) {
	const (
		ids    = `id bigserial primary key, event_id uuid, `
		values = `aggregate_type text, aggregate_id text, event_type text, payload jsonb`
	)

	rowID := func(o *Options) { o.Columns.EventID = "-" }
	pending := func(text string) func(*Options) { return func(o *Options) { o.Pending = text } }
	for name, c := range map[string]struct {
		columns    string
		configure  func(*Options)
		read, want string // an expression over the row, and its value
		refusal    string // substring of the error, if Up must fail
		bad, why   string // arguments that outbox_append must reject, and its message
	}{
		"serial row id": {columns: `id serial primary key, ` + values, configure: rowID, read: `aggregate_id`, want: "42",
			bad: `'Order', '42', 'Created', '{}', event_id => 9`, why: "generates it"},
		"uuid row id":        {columns: `id uuid primary key, ` + values, configure: rowID, read: `aggregate_id`, want: "42"},
		"two varchar ids":    {columns: `id varchar(36) primary key, event_id varchar(36), ` + values, read: `length(id)`, want: "36"},
		"short id":           {columns: `id varchar(26) primary key, ` + values, configure: rowID, refusal: "give the column a default"},
		"id without default": {columns: `id bigint primary key, ` + values, configure: rowID, refusal: "give the column a default"},
		"status": {columns: ids + values + `, status varchar(30)`,
			configure: pending(`status=it's %s $walrelay$`), read: `status`, want: `it's %s $walrelay$`},
		"pending default":   {columns: ids + values + `, status int default 2`, configure: pending("status=1,status=2"), read: `status`, want: "2"},
		"other default":     {columns: ids + values + `, sent bool default true`, configure: pending("sent=false"), read: `sent`, want: "false"},
		"published default": {columns: ids + values + `, published_at timestamptz default now()`, read: `published_at is null`, want: "true"},
		"filtered type": {columns: ids + values, configure: pending("aggregate_type=Order"), read: `aggregate_type`, want: "Order",
			bad: `'User', '42', 'Created', '{}'`, why: "would never be published"},
		"not null": {columns: ids + values + `, headers text not null, partition_key text not null, topic text not null default 'orders'`,
			read: `concat_ws(' ', headers, partition_key, topic)`, want: "{} 42 orders"},
		"generated key": {columns: ids + values + `, partition_key text generated always as (aggregate_id || '!') stored`, read: `partition_key`, want: "42!"},
		"key only": {columns: ids + `payload text, partition_key text`, read: `partition_key`, want: "42",
			configure: func(o *Options) { o.Columns.AggregateType, o.Columns.AggregateID, o.Columns.EventType = "-", "-", "-" }},
		"shared column": {columns: ids + values, configure: func(o *Options) { o.Columns.Topic = "event_type" }, read: `event_type`, want: "Created",
			bad: `'Order', '42', 'Created', '{}', topic => 't'`, why: "topic differs from event_type"},
		"field of the payload": {columns: ids + values, configure: func(o *Options) { o.Columns.AggregateID = "payload.id" }, read: `payload`, want: `{"id": 42}`,
			bad: `'Order', '42', 'Created', '{}'`, why: "aggregate_id differs from payload.id"},
		"envelope": {columns: ids + `body text not null`, read: `body`, want: `{"data": {"id": 42}, "meta": {"key": "42", "type": "Created"}}`,
			configure: func(o *Options) {
				c := &o.Columns
				c.AggregateType = "-"
				c.AggregateID = "body.meta.key"
				c.EventType = "body.meta.type"
				c.Payload = "body.data"
				c.Headers = "body.meta"
			}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			conn := database(t).Connect(t)
			exec(t, conn, `create table outbox (`+c.columns+`)`)
			o := defaults(t)
			o.Functions = true
			o.After = checkpoint.Delete
			o.Polling = true
			if c.configure != nil {
				c.configure(&o)
			}
			if _, err := Up(t.Context(), conn, o); err != nil || c.refusal != "" {
				if c.refusal == "" || !strings.Contains(fmt.Sprint(err), c.refusal) {
					t.Fatalf("got %v, want refusal %q", err, c.refusal)
				}
				return
			}

			idColumn := strings.Replace(o.Columns.EventID, "-", "id", 1)
			for _, call := range []string{
				`outbox_append('Order', 42, 'Created', '{"id": 42}')`,
				`outbox_append_many('[{"aggregate_type": "Order", "aggregate_id": 42, "event_type": "Created", "payload": {"id": 42}}]')`,
			} {
				id := text(t, conn, call)
				expect(t, conn, fmt.Sprintf(`select %s from outbox where %s = '%s'`, c.read, idColumn, id), c.want)
			}

			if c.bad != "" {
				refuses(t, conn, `select outbox_append(`+c.bad+`)`, "22023", c.why)
			}
		})
	}
}

func TestTriggersResolveUnqualifiedNames(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	o := defaults(t)
	o.Functions = true
	exec(t, conn, `revoke create on schema public from public`) // the default since PostgreSQL 15
	mustUp(t, conn, o)
	exec(t, conn, `create table history (n int);
		create function note() returns trigger language plpgsql as 'begin insert into history values (1); return null; end';
		create trigger note after insert on outbox for each row execute function note();
		create trigger note after insert on inbox for each row execute function note()`)
	const both = `begin; select inbox_claim('c', outbox_append('Order', '1', 'Created', '{}')); commit`
	exec(t, conn, both)

	exec(t, conn, `grant create on schema public to public`)
	const fix = `ALTER FUNCTION public.note() SET search_path = public, pg_temp`
	if _, err := Up(t.Context(), conn, o); !strings.Contains(fmt.Sprint(err), fix) {
		t.Fatalf("with a world-writable schema: %v", err)
	}

	exec(t, conn, fix)
	mustUp(t, conn, o)
	exec(t, conn, both)
	expect(t, conn, `select count(*) from history`, "4")
	expect(t, conn, `select distinct proconfig[1] from pg_proc where prosecdef`, "search_path=pg_catalog, pg_temp")
}

func TestPrintedSQLRunsAfterSchemaReset(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	o := defaults(t)
	o.Functions = true
	o.Notify = true
	sql, err := Print(o)
	if err != nil {
		t.Fatal(err)
	}
	exec(t, conn, sql+`drop schema public cascade; create schema public;`+sql)
	expect(t, conn, `select pubname || ' ' || tablename from pg_publication_tables`, "walrelay outbox")

	o.Table.Name = "second"
	if sql, err = Print(o); err != nil {
		t.Fatal(err)
	}
	refuses(t, conn, sql, "42710", `publication "walrelay" already exists`)
}
