package migrations

import (
	"strings"
	"testing"

	"walrelay/postgres"
)

// The relay of an earlier release has created the dead-letter table itself, and the service's role runs the migrations.
func TestIndexesOfAnotherRolesTableStayPending(t *testing.T) {
	db := database(t)
	o := defaults(t)
	service, serviceRole := newRole(t, db, "_service")
	relay, relayRole := newRole(t, db, "_relay")
	db.Exec(t, "grant create on database "+db.Name+" to "+serviceRole+"; grant create on schema public to "+serviceRole+", "+relayRole)
	mustUp(t, service, o)
	exec(t, service, "drop table outbox_dead_letter; delete from walrelay_migrations where version > 4; grant select on outbox to "+relayRole)
	if err := create(t.Context(), relay, o, deadLetterVersion, deadLetterRestVersion); err != nil {
		t.Fatal(err)
	}

	steps := up(t, service, o, "applied applied applied found found pending")
	expect(t, service, "select max(version)::text from walrelay_migrations", "4")
	note := strings.Join(steps[5].Notes, "\n")
	if !strings.Contains(note, relayRole) {
		t.Errorf("the note does not name the owner: %s", note)
	}

	o.Functions = true
	if later := mustUp(t, service, o); !later[len(later)-1].Changed {
		t.Errorf("the later migrations are not applied: %s", states(later))
	}

	for part, isSQL := range postgres.SplitSQL(note) {
		if isSQL {
			exec(t, relay, part)
		}
	}
	if got := mustUp(t, service, o)[5].State; got != Found {
		t.Errorf("after the printed statements, the migration is %s", got)
	}
}
