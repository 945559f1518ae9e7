package migrations

import (
	"fmt"
	"strings"
	"testing"
)

func TestOnlyAnEarlierInstallationGetsTheNoteOnDroppedTables(t *testing.T) {
	conn := database(t).Connect(t)
	exec(t, conn, existingTable+"create publication dbz_publication for table outbox")
	o := defaults(t)
	o.Publication = "dbz_publication"

	const dropAll = "drop table walrelay_state, outbox_dead_letter, walrelay_migrations; "
	for _, c := range []struct {
		name, sql string
		notes     int
	}{
		{"the first run after an import", "select", 0},
		{"the history remains", "drop table walrelay_state, outbox_dead_letter", 2},
		{"the dead-letter table remains", "drop table walrelay_state, walrelay_migrations", 1},
		{"the state of a relay remains", "insert into walrelay_state (outbox, table_oid, system_id, phase) " +
			"select 'outbox', 'outbox'::regclass, system_identifier, 'streaming' from pg_control_system(); drop table outbox_dead_letter, walrelay_migrations", 1},
		{"only the narrowed publication remains", dropAll + "alter publication dbz_publication set (publish = 'insert')", 2},
	} {
		exec(t, conn, c.sql)
		steps, err := Up(t.Context(), conn, o)
		if err != nil {
			t.Fatalf("%s: %v", c.name, err)
		}

		var notes []string
		for _, s := range steps {
			notes = append(notes, s.Notes...)
		}
		if strings.Count(fmt.Sprint(notes), "if this table was dropped") != c.notes {
			t.Errorf("%s: want %d notes on dropped tables, got %q", c.name, c.notes, notes)
		}
	}
}
