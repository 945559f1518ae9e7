package deadletter

import (
	"encoding/json"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// For every table shape, dead letters can be shown, retried and discarded by the logged event id.
func TestCommandsOnOtherTables(t *testing.T) {
	for name, c := range map[string]struct {
		columns string
		opts    []fixture.Option
		ids     [2]string // SQL literals for two rows
		wrong   string    // an invalid id
	}{
		"uuid": {columns: "id uuid PRIMARY KEY, published_at timestamptz", wrong: "42",
			ids: [2]string{"0190b5f0-3c1e-7a52-8f7e-2b1d6c9a4e11", "0190b5f0-3c1e-7a52-8f7e-2b1d6c9a4e12"}},
		"text with a status": {columns: "id varchar(40) PRIMARY KEY, status text NOT NULL DEFAULT 'NEW'", ids: [2]string{"it's 1", "-- 2"},
			opts: []fixture.Option{fixture.Set("OUTBOX_PENDING", "status=NEW"), fixture.Set("OUTBOX_PUBLISHED", "status=SENT")}},
		"integer": {columns: "id integer PRIMARY KEY, published_at timestamptz", ids: [2]string{"7", "8"}, wrong: "x"},
	} {
		t.Run(name, func(t *testing.T) {
			atLeastOnce(t, func(t *testing.T, f *fixture.Fixture) {
				f.DB.Exec(t, "CREATE TABLE messages ("+c.columns+", aggregate_id text, payload text, topic text, created_at timestamptz NOT NULL DEFAULT now())")
				f.Walrelay(t, 0, "migrate", "up")
				r := f.Relay(t).Ready(t)
				quote := strings.NewReplacer("'", "''")
				first := c.ids[0]
				second := c.ids[1]

				for _, id := range c.ids {
					f.DB.Exec(t, "INSERT INTO messages (id, aggregate_id, payload, topic) VALUES ('"+quote.Replace(id)+"', 'key "+quote.Replace(id)+"', '{}', 'not a topic')")
				}
				awaitDeadLetters(t, f, "key "+first+" poison", "key "+second+" poison")
				fixture.Contains(t, f.Walrelay(t, 0, "dead-letter", "list"), first, second, "unroutable", "2 rows of 2 keys")

				var one struct {
					Event string `json:"event_id"`
					Row   any    `json:"row"`
				}

				text := f.Walrelay(t, 0, "dead-letter", "list", "--json", "--event-id", first)
				if json.Unmarshal([]byte(text), &one) != nil || one.Event != first || one.Row == nil {
					t.Errorf("%q is not the row %q", text, first)
				}
				if c.wrong != "" {
					fixture.Contains(t, f.Walrelay(t, 2, "dead-letter", "list", "--event-id", c.wrong), "is not an event id")
				}
				fixture.Contains(t, f.Walrelay(t, 0, "dead-letter", "show", "--", first), "unroutable", " = '"+quote.Replace(first)+"'")

				f.DB.Exec(t, "UPDATE messages_dead_letter SET topic = NULL WHERE id = '"+quote.Replace(first)+"'")
				fixture.Contains(t, f.Walrelay(t, 0, "dead-letter", "retry", "--event-id", first), "published  "+first)
				fixture.Contains(t, f.Walrelay(t, 0, "dead-letter", "discard", "--yes", "--event-id", second), "discarded  "+second)
				f.More(t, 1)
				if records := f.Consumer(t).Records(); len(records) != 1 || string(records[0].Key) != "key "+first {
					t.Errorf("%d records are on Kafka, and one row was published", len(records))
				}
				r.Stop(t)
			}, append(c.opts, fixture.Bare(), fixture.Set("OUTBOX_TABLE", "public.messages"), fixture.Set("OUTBOX_COLUMN_EVENT_ID", "-"),
				fixture.Set("OUTBOX_COLUMN_AGGREGATE_TYPE", "-"), fixture.Set("OUTBOX_COLUMN_EVENT_TYPE", "-"), fixture.Set("ROUTER_TOPIC", "{service}.all"))...)
		})
	}
}
