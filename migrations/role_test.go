package migrations

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/postgres"
	"walrelay/test/harness"
)

func roleSQL(t *testing.T, o Options, role, afterPublish string) string {
	t.Helper()
	sql, err := Role(o, role, afterPublish)
	if err != nil {
		t.Fatal(err)
	}
	return sql
}

func TestOwnerAppliesRoleThatTheProviderCreated(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		db := server.Database(t)
		admin := db.Connect(t)
		o := defaults(t)
		role := harness.Name(t)
		owner, ownerRole := newRole(t, db, "o")
		exec(t, admin, `create role `+role+` login replication; alter database `+postgres.Ident(db.Name)+` owner to `+ownerRole)
		t.Cleanup(func() { db.DropRole(t, role) })
		defer exec(t, admin, `reassign owned by `+ownerRole+` to current_user`)

		mustUp(t, owner, o)
		exec(t, owner, roleSQL(t, o, role, "mark"))
		expect(t, admin, `has_column_privilege('`+role+`', 'outbox', 'published_at', 'update')`, "true")

		exec(t, admin, `alter role `+role+` noreplication`)
		refuses(t, owner, roleSQL(t, o, role, "mark"), "42501", "")
		o.Polling = true
		exec(t, owner, roleSQL(t, o, role, "mark"))
	})
}

// The script may be printed without the relay's settings.
func TestRoleReportsPrivilegesInsteadOfRevokingThem(t *testing.T) {
	db := database(t)
	cfg, err := pgx.ParseConfig(db.URL())
	if err != nil {
		t.Fatal(err)
	}

	var revokes []string
	cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		if _, statement, found := strings.Cut(n.Message, "you can run: "); found {
			revokes = append(revokes, statement)
		}
	}

	conn, err := pgx.ConnectConfig(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())

	o := defaults(t)
	role := harness.Name(t)
	mustUp(t, conn, o)
	t.Cleanup(func() { db.DropRole(t, role) })

	o.Retention = true
	exec(t, conn, roleSQL(t, o, role, "mark"))
	privileges := strings.ReplaceAll(`concat_ws(' ', has_table_privilege(ROLE, 'outbox', 'delete'),
		has_column_privilege(ROLE, 'outbox', 'published_at', 'update'), has_table_privilege(ROLE, 'outbox_dead_letter', 'insert'))`, "ROLE", postgres.Literal(role))

	for after, want := range map[string]int{"delete": 0, "mark": 1, "keep": 3} {
		revokes = nil
		exec(t, conn, roleSQL(t, defaults(t), role, after))
		expect(t, conn, privileges, "t t t")
		if len(revokes) != want {
			t.Errorf("%s: suggested %q, want %d statements", after, revokes, want)
		}
	}

	exec(t, conn, roleSQL(t, defaults(t), role, "keep"))
	exec(t, conn, strings.Join(revokes, ";"))
	expect(t, conn, privileges, "f f f")
}

func TestRoleWithOptionalPublishedAt(t *testing.T) {
	db := database(t)
	conn := db.Connect(t)
	o := defaults(t)
	up(t, conn, o, "applied-now applied-now applied-now applied-now applied-now applied-now")
	o.Pending = "status=NEW"
	o.Published = "status=SENT"
	t.Cleanup(func() { db.DropRole(t, db.Name) })

	for _, step := range []struct{ after, change, want string }{
		{"mark", "add status text, drop published_at", "status"},
		{"mark", "add published_at timestamptz", "status published_at"},
		{"delete", "drop status", "published_at"},
		{"delete", "drop published_at", "id"},
	} {
		sql, err := Role(o, db.Name, step.after)
		if err != nil {
			t.Fatal(err)
		}

		exec(t, conn, "alter table outbox "+step.change)
		exec(t, conn, sql)
		got := db.Text(t, `select string_agg(attname, ' ' order by attnum) from pg_attribute
			where attrelid = 'outbox'::regclass and has_column_privilege(`+postgres.Literal(db.Name)+`, attrelid, attnum, 'UPDATE')`)
		if got != step.want {
			t.Errorf("%s: the role can update %q, want %q", step.change, got, step.want)
		}
	}
}
