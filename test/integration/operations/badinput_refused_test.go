package operations

import (
	"cmp"
	"fmt"
	"net/url"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// refusal is a database state in which the relay must refuse to start. sql, want and env may use
// the placeholders {slot}, {db}, {role}, {url} and {gone}, the URL of a nonexistent database.
type refusal struct {
	name string
	sql  []string          // launch one after the other, each on a connection of its own
	role string            // attributes of the role that the relay logs in as; empty: the superuser
	env  map[string]string // overrides
	want []string          // pieces of the message
	from int               // minimum PostgreSQL major version
	rows string            // query that counts the rows that must remain; by default, the pending rows
	left string            // plugin of the slot afterwards; "none": there is no slot
}

const (
	unmarked   = "SELECT count(*) FROM outbox WHERE published_at IS NULL"
	createSlot = "SELECT pg_create_logical_replication_slot('{slot}', 'pgoutput')"
)

// A refused start changes neither the row nor the slot.
func TestRefused(t *testing.T) {
	t.Parallel()
	for _, c := range refusals() {
		t.Run(strings.ReplaceAll(c.name, " ", "-"), func(t *testing.T) {
			t.Parallel()
			server := harness.Postgres(t)
			if server.Major < c.from {
				t.Skip(fmt.Sprint("needs PostgreSQL ", c.from))
			}
			c.test(t, server)
		})
	}
}

func (r refusal) test(t *testing.T, server *harness.Server) {
	f := newFixture(t, server, harness.Kafka(t))
	role := f.Slot + "_role"
	names := strings.NewReplacer("{slot}", f.Slot, "{db}", f.DB.Name, "{role}", role, "{url}", f.DB.URL(), "{gone}", server.URL(f.DB.Name+"_gone"))
	f.DB.Exec(t, insertRow)
	if r.role != "" {
		f.DB.Exec(t, "CREATE ROLE "+role+" LOGIN "+r.role)
		t.Cleanup(func() { f.DB.DropRole(t, role) })
		f.Setenv("DATABASE_URL", roleURL(t, f.DB, role))
	}

	for _, sql := range r.sql {
		f.DB.Exec(t, names.Replace(sql))
	}

	for name, value := range r.env {
		f.Setenv(name, names.Replace(value))
	}
	message := launch(t, f.Environ()).message(t, 1)
	for _, piece := range r.want {
		fixture.Contains(t, message, names.Replace(piece))
	}
	remains(t, f, cmp.Or(r.rows, unmarked), 1, cmp.Or(r.left, "none"))
}

// roleURL returns the database URL for a role, with a password.
func roleURL(t *testing.T, db *harness.Database, role string) string {
	t.Helper()
	u, err := url.Parse(db.URL())
	if err != nil {
		t.Fatal(err)
	}
	u.User = url.UserPassword(role, secret)
	return u.String()
}

func refusals() []refusal {
	all := append(refusedTables(), refusedPublications()...)
	all = append(all, refusedSlots()...)
	return append(all, refusedRoles()...)
}

func refusedTables() []refusal {
	return []refusal{
		{
			name: "table missing", env: map[string]string{"OUTBOX_TABLE": "shop.events"},
			want: []string{`table shop.events does not exist in database "{db}"`, "walrelay migrate up", "OUTBOX_TABLE"},
		},
		{
			name: "database missing", env: map[string]string{"DATABASE_URL": "{gone}"},
			want: []string{`database "{db}_gone" does not exist at 127.0.0.1:`, "DATABASE_URL"},
		},
		{
			name: "unknown parameter", env: map[string]string{"DATABASE_URL": "{url}&serach_path=shop"},
			want: []string{`unrecognized configuration parameter "serach_path"`, "remove the parameter from DATABASE_URL"},
		},
		{
			name: "column of the wrong type", sql: []string{"ALTER TABLE outbox ALTER COLUMN payload TYPE int USING 1"},
			want: []string{`column "payload"`, "public.outbox", "jsonb, json, text, varchar or bytea"},
		},
		{
			name: "published rows stay open", env: map[string]string{"OUTBOX_PENDING": "aggregate_type=Order"},
			want: []string{"a published row of table public.outbox would stay pending and be republished forever", "OUTBOX_PUBLISHED"},
		},
		{
			name: "state that the column cannot have", env: map[string]string{"OUTBOX_PENDING": "id=NEW"},
			want: []string{`OUTBOX_PENDING: "NEW" is not a valid value for column "id" of type bigint`},
		},
		{
			name: "state of a column that does not exist", env: map[string]string{"OUTBOX_PENDING": "status=NEW"},
			want: []string{`OUTBOX_PENDING: table public.outbox has no column "status"`},
		},
		{
			name: "state named twice", env: map[string]string{"OUTBOX_PENDING": "topic=new", "OUTBOX_PUBLISHED": "topic=sent,topic=done"},
			want: []string{`OUTBOX_PUBLISHED: column "topic" has two values`},
		},
		{
			name: "topic of a column that does not exist", env: map[string]string{"ROUTER_TOPIC": "events.{kind}"},
			want: []string{"table public.outbox", "ROUTER_TOPIC", `"kind"`},
		},
		{
			name: "foreign table", sql: []string{"ALTER TABLE outbox RENAME TO events",
				"CREATE FOREIGN DATA WRAPPER nothing", "CREATE SERVER nowhere FOREIGN DATA WRAPPER nothing",
				"CREATE FOREIGN TABLE outbox (id bigint) SERVER nowhere"}, rows: "SELECT count(*) FROM events",
			want: []string{"public.outbox is a foreign table", "OUTBOX_TABLE"},
		},
		{
			name: "required column missing", sql: []string{"ALTER TABLE outbox DROP COLUMN event_type"},
			want: []string{`column "event_type"`, "public.outbox", "OUTBOX_COLUMN_EVENT_TYPE"},
		},
		{
			name: "column name that does not exist", env: map[string]string{"OUTBOX_COLUMN_AGGREGATE_ID": "order_no"},
			want: []string{`column "order_no"`, "public.outbox", "OUTBOX_COLUMN_AGGREGATE_ID"},
		},
		{
			name: "no column to mark", sql: []string{"ALTER TABLE outbox DROP COLUMN published_at"}, rows: "SELECT count(*) FROM outbox",
			want: []string{`no column "published_at"`, "OUTBOX_COLUMN_PUBLISHED_AT", "RELAY_AFTER_PUBLISH=delete"},
		},
		{
			name: "marking without a column", env: map[string]string{"OUTBOX_COLUMN_PUBLISHED_AT": "-"},
			want: []string{`because OUTBOX_COLUMN_PUBLISHED_AT is "-": set OUTBOX_COLUMN_PUBLISHED_AT=published_at`},
		},
		{
			name: "view", sql: []string{"ALTER TABLE outbox RENAME TO events", "CREATE VIEW outbox AS SELECT * FROM events"},
			want: []string{"public.outbox is a view", "OUTBOX_TABLE"},
		},
		{
			name: "unlogged table", sql: []string{"DROP PUBLICATION walrelay", "ALTER TABLE outbox SET UNLOGGED"},
			want: []string{"table public.outbox is unlogged", `ALTER TABLE "public"."outbox" SET LOGGED`},
		},
		{
			name: "publication of another outbox", sql: []string{"CREATE TABLE outbox2 (LIKE outbox INCLUDING ALL)"}, env: map[string]string{"OUTBOX_TABLE": "outbox2"},
			want: []string{
				`publication "walrelay" does not publish table public.outbox2: it belongs to public.outbox`,
				"set REPLICATION_SLOT=walrelay_outbox2 and REPLICATION_PUBLICATION=walrelay_outbox2",
			},
		},
		{
			name: "rows that somebody else has published", sql: []string{"ALTER TABLE outbox ADD COLUMN sent_at timestamptz", "UPDATE outbox SET sent_at = now()"},
			want: []string{
				"1 unpublished row (the oldest from ", `1 of them have a timestamp in column "sent_at"`,
				"set OUTBOX_COLUMN_PUBLISHED_AT=sent_at", "RELAY_EXISTING_ROWS=skip",
			},
		},
		{
			name: "unmarked rows without a slot and a state", role: "REPLICATION",
			sql: []string{"DROP TABLE walrelay_state", "GRANT SELECT, UPDATE ON outbox TO {role}", "REVOKE CREATE ON SCHEMA public FROM PUBLIC"},
			want: []string{
				`slot "{slot}" does not exist`, "public.outbox", "1 unpublished row", "walrelay migrate up", `UPDATE "public"."outbox" SET "published_at" = now()`,
			},
		},
	}
}

func refusedPublications() []refusal {
	return []refusal{
		{
			name: "publication missing and the role may not create it", role: "REPLICATION",
			sql: []string{"DROP PUBLICATION walrelay", "GRANT SELECT, UPDATE ON outbox TO {role}"},
			want: []string{`publication "walrelay" does not exist and cannot be created`, "as the owner of the table",
				`CREATE PUBLICATION "walrelay" FOR TABLE "public"."outbox" WITH (publish = 'insert', publish_via_partition_root = true)`},
		},
		{
			name: "column list", from: 15, sql: []string{"ALTER PUBLICATION walrelay SET TABLE outbox (id, event_id, aggregate_type, aggregate_id, event_type)"},
			want: []string{
				`publication "walrelay" omits columns of table public.outbox`,
				"payload",
				`ALTER PUBLICATION "walrelay" DROP TABLE "public"."outbox"; ALTER PUBLICATION "walrelay" ADD TABLE "public"."outbox"`,
			},
		},
	}
}

func refusedSlots() []refusal {
	return []refusal{
		{
			name: "slot of another plugin", sql: []string{"SELECT pg_create_logical_replication_slot('{slot}', 'test_decoding')"}, left: "test_decoding",
			want: []string{`slot "{slot}"`, `"test_decoding", not pgoutput`, "REPLICATION_SLOT"},
		},
		{
			name: "physical slot", sql: []string{"SELECT pg_create_physical_replication_slot('{slot}')"}, left: "physical",
			want: []string{`slot "{slot}"`, "physical", "REPLICATION_SLOT"},
		},
	}
}

func refusedRoles() []refusal {
	return []refusal{
		{
			name: "role without replication", role: "NOREPLICATION", sql: []string{"GRANT SELECT, UPDATE, DELETE ON outbox TO {role}"},
			want: []string{`role "{role}" may not use replication`, `ALTER ROLE "{role}" REPLICATION`},
		},
		{
			name: "role without select", role: "REPLICATION", sql: []string{"GRANT UPDATE ON outbox TO {role}"},
			want: []string{`role "{role}" lacks SELECT on table public.outbox`, `GRANT SELECT ON "public"."outbox" TO "{role}"`},
		},
		{
			name: "role without update", role: "REPLICATION", sql: []string{"GRANT SELECT ON outbox TO {role}"},
			want: []string{`role "{role}" lacks UPDATE ("published_at") on table public.outbox`, `GRANT UPDATE ("published_at") ON "public"."outbox" TO "{role}"`},
		},
		{
			name: "role with update of another column", role: "REPLICATION", sql: []string{"GRANT SELECT, UPDATE (payload) ON outbox TO {role}"},
			want: []string{`role "{role}" lacks UPDATE ("published_at") on table public.outbox`, `GRANT UPDATE ("published_at") ON "public"."outbox" TO "{role}"`},
		},
		{
			name: "role without delete", role: "REPLICATION", sql: []string{"GRANT SELECT, UPDATE ON outbox TO {role}"},
			env:  map[string]string{"RELAY_AFTER_PUBLISH": "delete"},
			want: []string{`role "{role}" lacks DELETE`, `GRANT DELETE ON "public"."outbox" TO "{role}"`},
		},
		{
			name: "role that may delete and not lock", role: "REPLICATION", sql: []string{"GRANT SELECT, DELETE ON outbox TO {role}"},
			env:  map[string]string{"RELAY_AFTER_PUBLISH": "delete"},
			want: []string{`role "{role}" lacks UPDATE`, `GRANT UPDATE ("published_at") ON "public"."outbox" TO "{role}"`},
		},
		{
			name: "keep without select", role: "REPLICATION", env: map[string]string{"RELAY_AFTER_PUBLISH": "keep"},
			want: []string{`role "{role}" lacks SELECT on table public.outbox`, `GRANT SELECT ON "public"."outbox" TO "{role}"`},
		},
		{
			name: "role without select and update", role: "REPLICATION",
			want: []string{`role "{role}" lacks SELECT, UPDATE ("published_at") on table`, `GRANT SELECT, UPDATE ("published_at") ON "public"."outbox" TO "{role}"`},
		},
		{
			name: "role without connect", role: "REPLICATION", sql: []string{`REVOKE CONNECT ON DATABASE "{db}" FROM PUBLIC`},
			want: []string{`role "{role}" may not connect to database "{db}"`, `GRANT CONNECT ON DATABASE "{db}" TO "{role}"`},
		},
		{
			name: "row level security", role: "REPLICATION", sql: []string{"GRANT SELECT, UPDATE ON outbox TO {role}", "ALTER TABLE outbox ENABLE ROW LEVEL SECURITY"},
			want: []string{
				`hides rows of table public.outbox from role "{role}"`,
				`ALTER ROLE "{role}" BYPASSRLS`,
				`CREATE POLICY walrelay ON "public"."outbox" TO "{role}" USING (true)`,
			},
		},
		{
			name: "role without usage of the schema", role: "REPLICATION", env: map[string]string{"OUTBOX_TABLE": "shop.outbox"},
			sql:  []string{"CREATE SCHEMA shop", "ALTER TABLE outbox SET SCHEMA shop", "GRANT SELECT, UPDATE ON shop.outbox TO {role}"},
			rows: "SELECT count(*) FROM shop.outbox WHERE published_at IS NULL",
			want: []string{`role "{role}" lacks USAGE on schema "shop"`, `GRANT USAGE ON SCHEMA "shop" TO "{role}"`},
		},
	}
}
