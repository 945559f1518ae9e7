package audit

import (
	"testing"

	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// The second outbox of a database has a publication that is named after the table.
func TestAuditAppliesTheRowFilterOfEachOutbox(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Bare(), fixture.Set("REPLICATION_SLOT", "walrelay"), fixture.Set("REPLICATION_PUBLICATION", "walrelay"))
	if f.DB.Text(t, "SELECT current_setting('server_version_num')::int < 150000") == "t" {
		harness.Skip(t, t.Name(), "row filters need PostgreSQL 15")
	}

	for _, c := range []struct{ table, publication string }{{"outbox", "walrelay"}, {"invoice_outbox", "walrelay_invoice_outbox"}} {
		f.Setenv("OUTBOX_TABLE", c.table)
		if code, text := execute(t, f, "migrate", "up"); code != 0 {
			t.Fatal(text)
		}
		f.DB.Exec(t, "ALTER PUBLICATION "+c.publication+" SET TABLE "+c.table+" WHERE (aggregate_type <> 'internal')")
		id := f.DB.Text(t, "INSERT INTO "+c.table+" (aggregate_type, aggregate_id, event_type, payload) VALUES ('internal', '1', 'Noted', '{}') RETURNING event_id")
		find(t, f, id, audit.Excluded)
	}
}
