package operations

import (
	"slices"
	"testing"

	"walrelay/test/integration/fixture"
)

func TestDoctorFindsAMarkColumnThatIsFilled(t *testing.T) {
	t.Parallel()
	const text = `pending only while "published_at" is NULL`
	f := fixture.New(t)
	f.DB.Exec(t, "ALTER TABLE outbox ALTER published_at TYPE timestamptz(0), ALTER published_at SET DEFAULT NULL, ADD status text NOT NULL DEFAULT 'NEW'")
	if findings := f.Doctor(t); warns(findings, text) {
		t.Errorf("with DEFAULT NULL: %+v", findings)
	}

	f.DB.Exec(t, "ALTER TABLE outbox ALTER published_at SET DEFAULT now()")
	fixture.Contains(t, warning(t, f.Doctor(t), text).Text, "has the default now()")
	if findings := fixture.Doctor(t, append(f.Environ(), "OUTBOX_PENDING=status=NEW", "OUTBOX_PUBLISHED=status=SENT")); warns(findings, "pending only while") {
		t.Errorf("if a status decides: %+v", findings)
	}

	f.DB.Exec(t, "ALTER TABLE outbox ALTER published_at SET NOT NULL")
	finding := warning(t, f.Doctor(t), text)
	fixture.Contains(t, finding.Text, "is NOT NULL")

	applyFix(t, f, finding)
	f.DB.Exec(t, insertSQL)
	if pending := f.DB.Text(t, "SELECT count(*) FROM outbox WHERE published_at IS NULL"); pending != "1" {
		t.Error("after the fix, a new row is not pending")
	}
}

// The relay's role has no privilege on the other schema.
func TestDoctorFindsTheTableOfAnotherSchema(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"))
	admin := f.Config(t).Database.URL
	environ := f.RelayEnviron(t)
	expect := func(situation string, want bool, settings ...string) {
		t.Helper()
		if findings := fixture.Doctor(t, slices.Concat(environ, settings)); warns(findings, "app.outbox has rows") != want {
			t.Errorf("%s, want a warning: %v\n%+v", situation, want, findings)
		}
	}

	f.DB.Exec(t, "CREATE SCHEMA app; CREATE TABLE app.outbox (LIKE outbox INCLUDING ALL)")
	expect("if both are empty", false)

	f.DB.Exec(t, "INSERT INTO app.outbox (aggregate_type, aggregate_id, event_type) VALUES ('Order', '1', 'Created')")
	expect("if the other has a row", true)
	expect("if it belongs to another pipeline", false, "RELAY_PIPELINES=a,b", "PIPELINE_B_OUTBOX_TABLE=app.outbox",
		"REPLICATION_SLOT=", "REPLICATION_PUBLICATION=")

	other := fixture.Command(t, append(f.Environ(), "DATABASE_URL="+admin, "OUTBOX_TABLE=app.outbox"), "run").Ready(t)
	expect("if a relay publishes it", false)
	other.Stop(t)

	f.DB.Exec(t, insertSQL+"; DELETE FROM outbox")
	expect("if the relay's table has had a row", false)
}

func TestDoctorFindsTheRowFilterOfPolling(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"))
	if f.DB.Server.Major < 15 {
		t.Skip("row filters need PostgreSQL 15")
	}

	publication := f.Config(t).Replication.Publication
	f.DB.Exec(t, "DROP PUBLICATION IF EXISTS "+publication)
	f.DB.Exec(t, "CREATE PUBLICATION "+publication+" FOR TABLE outbox WHERE (event_type = '') WITH (publish = 'insert')")
	applyFix(t, f, warning(t, f.Doctor(t), "has a row filter"))
	if findings := f.Doctor(t); warns(findings, "has a row filter") {
		t.Errorf("after the fix: %+v", findings)
	}
}
