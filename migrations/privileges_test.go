package migrations

import (
	"strings"
	"testing"

	"walrelay/postgres"
)

// explainsOnce checks that an error reports a missing privilege once, with a fix.
func explainsOnce(t *testing.T, what string, err error, fix string) {
	t.Helper()
	if !postgres.IsPermissionDenied(err) || strings.Count(err.Error(), "permission denied") != 1 ||
		!strings.Contains(err.Error(), "DATABASE_URL") || !strings.Contains(err.Error(), fix) {
		t.Errorf("%s: want one error with DATABASE_URL and %q, got: %v", what, fix, err)
	}
}

func TestMigrateAsTheRelaysRole(t *testing.T) {
	db := database(t)
	owner := db.Connect(t)
	o := defaults(t)
	role := db.Name + "_relay"
	up(t, owner, o, "applied-now applied-now applied-now applied-now applied-now applied-now")
	exec(t, owner, roleSQL(t, o, role, "mark"))
	t.Cleanup(func() { db.DropRole(t, role) })
	relay := connectAs(t, owner, role)
	defer relay.Close(t.Context())

	o.Functions = true
	fix := "its owner, " + owner.Config().User
	_, err := Up(t.Context(), relay, o)
	explainsOnce(t, "Up", err, fix)
	_, err = Status(t.Context(), relay, o)
	explainsOnce(t, "Status", err, fix)
	_, err = PrintMissing(t.Context(), relay, o)
	explainsOnce(t, "PrintMissing", err, fix)
}

func TestUpWithoutCreate(t *testing.T) {
	db := database(t)
	owner := db.Connect(t)
	o := defaults(t)
	role := db.Name + "_user"
	exec(t, owner, "revoke create on schema public from public; create role "+postgres.Ident(role)+" login")
	t.Cleanup(func() { db.DropRole(t, role) })
	user := connectAs(t, owner, role)
	defer user.Close(t.Context())

	_, err := Up(t.Context(), user, o)
	explainsOnce(t, "Up", err, `CREATE on schema "public"`)

	// Both fixes work.
	if _, err := PrintMissing(t.Context(), user, o); err != nil {
		t.Error(err)
	}
	exec(t, owner, "grant create on schema public to "+postgres.Ident(role)+"; grant create on database "+postgres.Ident(db.Name)+" to "+postgres.Ident(role))
	up(t, user, o, "applied-now applied-now applied-now applied-now applied-now applied-now")
}
