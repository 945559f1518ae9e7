package operations

import (
	"fmt"
	"testing"

	"walrelay/postgres/table"
	"walrelay/test/integration/fixture"
)

func TestDoctorNamesAnOutboxWithoutDailyPartitions(t *testing.T) {
	t.Parallel()
	cure{partitioned: true, env: []string{"OUTBOX_RETENTION=24h"}, check: "partitions", text: "has only its default partition",
		sql: `DO $$ DECLARE name text; BEGIN
			FOR name IN SELECT inhrelid::regclass FROM pg_inherits WHERE inhparent = 'outbox'::regclass AND inhrelid <> 'outbox_default'::regclass LOOP
				EXECUTE 'DROP TABLE ' || name; END LOOP; END $$`}.test(t)
}

// Both commands state the cost of old rows that no index can order, and doctor's statements remove it.
func TestCostOfUnsortedRowsIsStated(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Bare(), fixture.Superuser(), fixture.Set("RELAY_MODE", "polling"), fixture.Set("RELAY_EXISTING_ROWS", "publish"))
	f.DB.Exec(t, fmt.Sprintf(`CREATE TABLE outbox (id uuid PRIMARY KEY, aggregate_type text, aggregate_id text, event_type text, payload jsonb);
		INSERT INTO outbox SELECT lpad(to_hex(n), 32, '0')::uuid, 'Order', '1', 'created', '{}' FROM generate_series(1, %d) n`, table.RangeRows))
	f.Setenv("OUTBOX_COLUMN_EVENT_ID", "id")
	fixture.Contains(t, f.Walrelay(t, 0, "migrate", "mark"), table.UnsortedRowsCost)

	c := cure{check: "rows", text: table.UnsortedRowsCost}
	found := c.findings(t, f)
	if len(found) != 1 {
		t.Fatalf("doctor found %+v", f.Doctor(t))
	}
	for _, step := range found[0].Fix {
		if step.How == "sql" {
			f.DB.Exec(t, step.Text)
		}
	}
	if left := c.findings(t, f); len(left) > 0 {
		t.Errorf("after %+v: %+v", found[0].Fix, left)
	}
}
