package slot

import (
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// RELAY_EXISTING_ROWS=skip marks the rows of custom tables as published.
func TestExistingRowsOfOtherTablesAreSkipped(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		opts          []fixture.Option
		columns, open string
	}{
		"uuid": {nil, "id uuid PRIMARY KEY DEFAULT gen_random_uuid(), published_at timestamptz", "published_at IS NULL"},
		"text with a status": {[]fixture.Option{fixture.Set("OUTBOX_PENDING", "status=NEW,status=RETRY"), fixture.Set("OUTBOX_PUBLISHED", "status=SENT")},
			"id text PRIMARY KEY DEFAULT 'it''s ' || gen_random_uuid(), status text NOT NULL DEFAULT 'NEW'", "status <> 'SENT'"},
	} {
		for _, mode := range []string{"auto", "polling"} {
			t.Run(name+"/"+mode, func(t *testing.T) {
				t.Parallel()
				f := fixture.New(t,
					append(c.opts, fixture.Bare(), fixture.Set("RELAY_MODE", mode), fixture.Set("RELAY_EXISTING_ROWS", "skip"), fixture.Set("OUTBOX_TABLE", "public.messages"),
						fixture.Set("OUTBOX_COLUMN_EVENT_ID", "-"), fixture.Set("OUTBOX_COLUMN_AGGREGATE_TYPE", "-"), fixture.Set("OUTBOX_COLUMN_EVENT_TYPE", "-"),
						fixture.Set("ROUTER_TOPIC", "{service}.all"))...)

				f.DB.Exec(t, "CREATE TABLE messages ("+c.columns+", aggregate_id text, payload text, created_at timestamptz NOT NULL DEFAULT now())")
				f.DB.Exec(t, "INSERT INTO messages (payload) SELECT '{}' FROM generate_series(1, 12000) n")
				if c := fixture.Command(t, f.Environ(), "migrate", "up"); c.Code(t) != 0 {
					t.Fatal(c.Log())
				}

				r := f.Relay(t).Ready(t)
				open := "SELECT count(*) FROM messages WHERE " + c.open
				f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", open)

				f.DB.Exec(t, "INSERT INTO messages (aggregate_id, payload) VALUES ('k', 'new')")
				f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", open)
				f.More(t, 1)
				if records := f.Consumer(t).Records(); len(records) != 1 || string(records[0].Value) != "new" {
					t.Errorf("%d rows are published, and one is new", len(records))
				}

				r.Stop(t)
				if !strings.Contains(r.Log(), "rows=12000") {
					t.Errorf("the log does not say how many rows were skipped:\n%s", r.Log())
				}
			})
		}
	}
}
