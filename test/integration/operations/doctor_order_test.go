package operations

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

func TestInsertsThatDisagreeWithAColumn(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Bare())
	const (
		random     = "id uuid PRIMARY KEY DEFAULT gen_random_uuid()"
		sequence   = "id bigserial PRIMARY KEY"
		shuffled   = "(v * 3) % 5"
		later      = "now() + v * interval '1 ms'"
		ormMarks   = "DO $$DECLARE r uuid; BEGIN FOR r IN SELECT id FROM %s ORDER BY id LOOP UPDATE %s SET sent_at = now() WHERE id = r; END LOOP; END$$"
		repeatable = "id uuid PRIMARY KEY DEFAULT md5(nextval('ids')::text)::uuid"
	)

	f.DB.Exec(t, "CREATE SEQUENCE ids")
	for i, c := range []struct {
		name, id, column, value, time, order, then string

		want    string // the column that is named
		polling bool   // it keeps the order
	}{
		{"version", random, "aggregate_version", "v", later, shuffled, "", "aggregate_version", true},
		{"position with equal times", random, "position", "v", "now()", shuffled, "", "position", false},
		{"time", random, "attempts", "0", later, shuffled, "", "occurred_at", true},
		{"sequence", sequence, "sequence_number", "v + 8", later, shuffled, "UPDATE %s SET sent_at = now()", "sequence_number", false},
		{"in order", random, "aggregate_version", "v", later, "v", "", "", false},
		{"updated out of order", random, "aggregate_version", "v", later, shuffled, "UPDATE %s SET sent_at = now()", "", false},
		{"marked by an ORM", repeatable, "aggregate_version", "v", later, "v", ormMarks, "aggregate_version", true},
		{"only the marks share a transaction", repeatable, "aggregate_version", "v", "now() - (9 - v) * interval '1 s'", "v", ormMarks, "", false},
		{"version of the schema", sequence, "version", "1 + v % 2", later, "v", "", "", false},
		{"only the clock is off", sequence, "aggregate_version", "v", "now() - v * interval '1 ms'", "v", "", "", false},
	} {
		table := fmt.Sprint("events_", i)
		execAndExit(t, f, fmt.Sprintf(`CREATE TABLE %s (%s, aggregate_type text, aggregate_id text NOT NULL, event_type text, payload jsonb, %s int,
			occurred_at timestamptz NOT NULL, sent_at timestamptz);
			INSERT INTO %[1]s (aggregate_type, aggregate_id, event_type, payload, %[3]s, occurred_at)
			SELECT 'Account', account, 'Changed', '{}', %s, %s FROM generate_series(1, 3) account, generate_series(1, 4) v ORDER BY account, %s; %s`,
			table, c.id, c.column, c.value, c.time, c.order, strings.ReplaceAll(c.then, "%s", table)))

		out := strings.Join(strings.Fields(f.Walrelay(t, 0, "inspect", table)), " ")
		_, named, _ := strings.Cut(out, `not inserted in the order of column "`)
		named, _, _ = strings.Cut(named, `"`)
		advisesMark := strings.Contains(out, "run walrelay migrate mark")
		if named != c.want || strings.Contains(out, "use RELAY_MODE=polling") != c.polling || advisesMark != (c.id != sequence && c.want == "") {
			t.Errorf("%s: want column %q and polling %t, got %s", c.name, c.want, c.polling, out)
		}
	}
}

func TestDoctorNamesAColumnThatDisagreesWithTheInserts(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	f.DB.Exec(t, `ALTER TABLE outbox ADD aggregate_version int;
		INSERT INTO outbox (aggregate_type, aggregate_id, event_type, aggregate_version) SELECT 'Order', '1', 'Changed', unnest(ARRAY[1, 3, 2])`)
	fixture.Contains(t, warning(t, f.Doctor(t), `"aggregate_version"`).Text, "row 3 has 2, but follows row 2, which has 3")
}
