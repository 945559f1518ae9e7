package migrations

import "testing"

func TestRoleWithOptionalPublishedAt(t *testing.T) {
	db := database(t)
	conn, o := db.Connect(t), defaults(t)
	up(t, conn, o, "applied! applied! applied! applied! applied!")
	o.Pending, o.Published = "status=NEW", "status=SENT"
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
			where attrelid = 'outbox'::regclass and has_column_privilege(`+literal(db.Name)+`, attrelid, attnum, 'UPDATE')`)
		if got != step.want {
			t.Errorf("%s: the role can update %q, want %q", step.change, got, step.want)
		}
	}
}
