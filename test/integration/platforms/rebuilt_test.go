package platforms

import (
	"testing"

	"walrelay/test/integration/fixture"
)

// After a load from Rails' schema.rb, the dead-letter table has no identity column and no time zones,
// walrelay_migrations is empty and lacks a default, and walrelay_state and the publication are missing.
func TestTablesLoadedFromRailsSchema(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	f.DB.Exec(t, `DROP TABLE walrelay_state; TRUNCATE walrelay_migrations; DROP PUBLICATION `+f.DB.Name+`;
		ALTER TABLE walrelay_migrations ALTER applied_by DROP DEFAULT, ALTER applied_at TYPE timestamp;
		ALTER TABLE outbox_dead_letter ALTER letter DROP IDENTITY,
			ALTER letter_held_at TYPE timestamp, ALTER letter_tried_at TYPE timestamp, ALTER letter_copied_at TYPE timestamp`)
	expectFinding(t, f, "dead letters", "fail", "letter is not an identity column")

	f.Setenv("RELAY_MODE", "polling")
	r := f.Relay(t)
	r.Await(t, "one of the relay's own tables is damaged")
	r.Stop(t)

	f.Setenv("RELAY_MODE", "wal")
	expectOutput(t, f, "migrate up", "repairs the table")
	expectFinding(t, f, "dead letters", "ok", "is writable")

	r = f.Relay(t).Ready(t)
	poison := fixture.Order("1")
	poison.Topic = "not a topic"
	fixture.Commit(t, f.Writer(t), poison, fixture.Order("2"))
	f.Events(t, 1)
	f.Settled(t)
	r.Stop(t)
	if got := f.DB.Text(t, "SELECT string_agg(letter_key, ' ') FROM outbox_dead_letter"); got != "1" {
		t.Errorf("the dead letters have keys %q", got)
	}
}
