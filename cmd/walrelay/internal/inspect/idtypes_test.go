package inspect

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/harness"
)

func TestIDsOfAnUnsupportedType(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	conn := db.Connect(t)
	inspect := func(settings ...string) *Report {
		t.Helper()
		r, err := inspectTable(t.Context(), conn, "outbox", nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Preview(t.Context(), conn, append(settings, "DATABASE_URL="+db.URL(), "RELAY_MODE=polling"))
		return r
	}

	for _, c := range []struct{ typ, advice, sql, setting string }{
		{typ: "numeric(19,0)", advice: "change its type to bigint or text", sql: "ALTER TABLE outbox ALTER aggregate_id TYPE bigint"},
		{typ: "bytea", advice: "set OUTBOX_COLUMN_PARTITION_KEY=aggregate_id", setting: "OUTBOX_COLUMN_PARTITION_KEY=aggregate_id"},
	} {
		db.Exec(t, fmt.Sprintf(`DROP TABLE IF EXISTS outbox; CREATE TABLE outbox (id %[1]s PRIMARY KEY, aggregate_type text NOT NULL, aggregate_id %[1]s NOT NULL,
			event_type text NOT NULL, payload jsonb, published_at timestamptz); INSERT INTO outbox VALUES ('1', 'Order', '42', 'Created', '{}')`, c.typ))

		r := inspect()
		if len(r.Problems) != 1 || !strings.Contains(r.Problems[0].Text, "id is of type "+c.typ) {
			t.Fatalf("%s: problems %+v", c.typ, r.Problems)
		}
		if warnings := fmt.Sprint(r.Warnings); !strings.Contains(warnings, "aggregate_id is of type "+c.typ) || !strings.Contains(warnings, c.advice) {
			t.Errorf("%s: warnings %s", c.typ, warnings)
		}

		db.Exec(t, r.Problems[0].Fix+"; "+c.sql)
		r = inspect(strings.Fields("OUTBOX_COLUMN_ID=row_id " + c.setting)...)
		if len(r.Problems) > 0 || len(r.Records) != 1 || r.Records[0].Key == nil || *r.Records[0].Key != "42" {
			t.Errorf("%s: after the advice, problems %+v and records %+v", c.typ, r.Problems, r.Records)
		}
	}

	if problems := fmt.Sprint(inspect("OUTBOX_COLUMN_ID=-").Problems); !strings.Contains(problems, `ADD COLUMN "row_row_id"`) {
		t.Errorf("with OUTBOX_COLUMN_ID=-: %s", problems)
	}
}
