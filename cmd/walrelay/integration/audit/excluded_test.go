package audit

import (
	"testing"

	"walrelay/test/integration/fixture"
)

// The status does not show the rows that the relay ignores, so the audit must not refer to it for them.
func TestExcludedRowsHaveTheirOwnLine(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("OUTBOX_PENDING", "status=NEW,aggregate_type=Order"), fixture.Set("OUTBOX_PUBLISHED", "status=SENT"), fixture.Superuser())
	f.DB.Exec(t, "ALTER TABLE outbox ADD status text DEFAULT 'NEW'")
	const insert = "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, status, topic, published_at) VALUES "

	r := f.Relay(t).Ready(t)
	f.DB.Exec(t, insert+`('Order', 'sent', 'Placed', 'NEW', NULL, NULL), ('Order', 'poison', 'Placed', 'NEW', 'not a topic', NULL),
		('Order', 'discarded', 'Placed', 'SENT', NULL, 'epoch'),
		('Order', 'excluded', 'Placed', 'READY', NULL, NULL), ('Order', 'excluded', 'Placed', NULL, NULL, NULL)`)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM outbox WHERE status = 'NEW'")
	r.Stop(t)
	f.DB.Exec(t, insert+"('Order', 'pending', 'Placed', 'NEW', NULL, NULL)")

	if got := run(t, f, 0, "--strict"); got.Found != 1 || got.Unpublished != 5 || got.Excluded != 2 {
		t.Errorf("want 1 event on Kafka, and 5 rows that are not published, of which 2 are excluded: %+v", got)
	}

	const condition = `which requires "status" = 'NEW' AND "aggregate_type" = 'Order'`
	fixture.Contains(t, command(t, f, "audit"), "3  not published", "2  excluded", condition)

	f.Setenv("OUTBOX_TABLES", "*.outbox")
	f.Setenv("REPLICATION_SLOT", "")
	f.Setenv("REPLICATION_PUBLICATION", "")
	fixture.Contains(t, command(t, f, "audit"), "3 rows not published", "2 rows excluded", condition)
}
