package inspect

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"

	"walrelay/test/harness"
)

// nextStatement returns the first statement that the report prints.
func nextStatement(r *Report) string {
	for _, p := range r.Problems {
		if p.Fix != "" {
			return p.Fix
		}
	}
	return r.Index
}

// Each table lacks something. Executing what inspect prints must leave nothing to print.
func TestPrintedStatementsFixTheTable(t *testing.T) {
	const serial, marked = "id bigint GENERATED ALWAYS AS IDENTITY, ", "published_at timestamptz, "
	for name, c := range map[string]struct{ columns, first string }{
		"no row id":        {marked, "ADD COLUMN row_id"},
		"no index":         {serial + marked, `ON "public"."outbox" ("id")`},
		"uuid, no index":   {"id uuid NOT NULL DEFAULT gen_random_uuid(), " + marked, `ON "public"."outbox" ("id")`},
		"status, no index": {serial + "status text NOT NULL DEFAULT 'NEW' CHECK (status IN ('NEW', 'SENT')), ", `ON "public"."outbox" ("id")`},
	} {
		for _, key := range []string{"", "created_at", "published_at"} {
			if key == "published_at" && !strings.Contains(c.columns, marked) {
				continue
			}
			t.Run(name+", partitioned by "+cmp.Or(key, "nothing"), func(t *testing.T) {
				db := harness.Postgres(t).Database(t)
				create := "CREATE TABLE outbox (" + c.columns + "topic text NOT NULL, payload jsonb, created_at timestamptz NOT NULL DEFAULT now())"
				if key != "" {
					create += fmt.Sprintf(" PARTITION BY RANGE (%s); CREATE TABLE outbox_rest PARTITION OF outbox DEFAULT", key)
				}

				db.Exec(t, create+"; INSERT INTO outbox (topic, payload) VALUES ('orders', '{}')")
				executed := fixAll(t, db)
				if len(executed) == 0 || !strings.Contains(executed[0], c.first) {
					t.Errorf("executed %q, want %q in the first statement", executed, c.first)
				}
			})
		}
	}
}

// fixAll executes one printed statement after another, and requires that no problem remains.
func fixAll(t *testing.T, db *harness.Database) (executed []string) {
	conn := db.Connect(t)
	environ := []string{"DATABASE_URL=" + db.URL(), "RELAY_MODE=polling"}
	for {
		r, err := inspectTable(t.Context(), conn, "outbox", nil)
		if err != nil {
			t.Fatal(err)
		}

		r.Preview(t.Context(), conn, environ)
		sql := nextStatement(r)
		if sql == "" {
			// The fix for r.Ordering is a command, which TestOrderAdviceGivesInsertionOrder runs.
			if len(r.Problems) > 0 {
				t.Errorf("after %q: problems %v", executed, r.Problems)
			}
			return executed
		}
		if slices.Contains(executed, sql) {
			t.Fatalf("printed again after it was executed: %s", sql)
		}
		db.Exec(t, sql)
		executed = append(executed, sql)
	}
}

// The preview shows the records of the proposed settings, without the answers to open questions.
func TestPreviewWithFieldsOfJSON(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	db.Exec(t, `CREATE TABLE outbox (id bigserial PRIMARY KEY, destination text NOT NULL, headers text NOT NULL, payload bytea NOT NULL, sent_at timestamptz);
		INSERT INTO outbox (destination, headers, payload) VALUES ('orders', '{"kafka_messageKey": "order-1", "eventType": "Placed"}', '{}')`)
	conn := db.Connect(t)
	r, err := inspectTable(t.Context(), conn, "outbox", nil)
	if err != nil {
		t.Fatal(err)
	}

	r.Preview(t.Context(), conn, []string{"DATABASE_URL=" + db.URL()})
	if len(r.Records) != 1 || r.Records[0].Key == nil || *r.Records[0].Key != "order-1" {
		t.Fatalf("problems %v, records %+v", r.Problems, r.Records)
	}
	if slices.ContainsFunc(r.Records[0].Headers, func(h Header) bool { return h.Key == "event_type" }) {
		t.Errorf("the preview assumes the answer to the question about the event type: %+v", r.Records[0])
	}
}
