package upgrades

import (
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// testPrintedSQL upgrades a database as a team does that commits the printed SQL, and compares it with a new one. It then
// checks that each release accepts the history that the other has recorded.
func testPrintedSQL(t *testing.T, released program) {
	f := fixture.New(t, fixture.Bare(), fixture.Superuser())
	const reset = "DROP SCHEMA public CASCADE; CREATE SCHEMA public"
	f.DB.Exec(t, current.command(t, f, "migrate", "print", "--all", "--notify", "--functions"))
	want := f.DB.Catalog(t)

	f.DB.Exec(t, reset)
	f.DB.Exec(t, released.command(t, f, "migrate", "print", "--all", "--notify", "--functions"))
	f.DB.Exec(t, current.command(t, f, "migrate", "print"))
	f.DB.Exec(t, current.command(t, f, "migrate", "inbox"))
	f.DB.Exec(t, "ALTER TABLE outbox ALTER created_at SET DEFAULT clock_timestamp()") // the changelog's step, which walrelay never takes itself
	harness.SameCatalog(t, f.DB.Catalog(t), want)

	for _, order := range [][]program{{released, current}, {current, released}} {
		f.DB.Exec(t, reset)
		for _, p := range order {
			p.command(t, f, "migrate", "up", "--notify")
		}
	}
}
