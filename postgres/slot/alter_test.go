package slot

import (
	"strings"
	"testing"

	"walrelay/postgres"
)

func TestAlterationAddsPrecautionsOnlyIfTheStreamIsAtRisk(t *testing.T) {
	for _, safe := range []Alteration{{Version: 160009}, {Version: 160008, unread: true}} {
		for _, got := range []string{safe.ShowTables("ALTER"), safe.ShowDefinition("ALTER")} {
			if got != postgres.ShowSQL("ALTER") {
				t.Errorf("%+v: got %q", safe, got)
			}
		}
		if got := safe.ShowTables("DROP", "ADD"); got != postgres.ShowSQL("BEGIN; DROP; ADD; COMMIT") {
			t.Errorf("%+v: got %q", safe, got)
		}
	}

	risky := Alteration{Version: 160008, Table: "outbox"}
	if got := risky.ShowTables("ADD"); !strings.Contains(got, "LOCK TABLE outbox IN SHARE MODE; ADD; COMMIT;") || !strings.Contains(got, "lock timeout") {
		t.Errorf("a change of the tables: %q", got)
	}
	if got := risky.ShowDefinition("ALTER"); !strings.Contains(got, "stop all writers") || !strings.HasSuffix(got, postgres.ShowSQL("ALTER")) {
		t.Errorf("a change of the options: %q", got)
	}
}
