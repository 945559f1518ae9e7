package operations

import (
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// unusualRows lists edge cases for a custom table, with their expected outcomes.
var unusualRows = []struct {
	name, columns, values string
	reason                string // dead-letter reason; empty if the row is published
	headers               string // expected header, as name=value
}{
	{"sound", "owner, body", `'a', '{"kind": "order"}'`, "", ""},
	{"no JSON", "owner, body", `'b', 'kind: order'`, `column "body.kind"`, ""},
	{"no such member", "owner, body", `'c', '{"type": "order"}'`, "body.kind", ""},
	{"member that is no text", "owner, body", `'d', '{"kind": {"is": "order"}}'`, "topic", ""},
	{"member that is no topic", "owner, body", `'e', '{"kind": "it''s; DROP TABLE messages; <b>"}'`, "topic", ""},
	{"partition out of range", "owner, body, part", `'f', '{"kind": "order"}', 99`, "partition 99", ""},
	{"partition below zero", "owner, body, part", `'g', '{"kind": "order"}', -1`, "is not a partition number", ""},
	{"empty key", "owner, body", `'', '{"kind": "order"}'`, "", ""},
	{"key of 1 MB", "owner, body", `repeat('k', 1048576), '{"kind": "order"}'`, "bytes", ""},
	{"header beyond ASCII", "owner, body, note", `'h', '{"kind": "order"}', 'Größe 😀'`, "", "note=Größe 😀"},
	{"header with an object", "owner, body, options", `'i', '{"kind": "order"}', '{"a": {"b": null}, "c": null}'`, "", `a={"b": null}`},
	{"headers that are no object", "owner, body, options", `'j', '{"kind": "order"}', '[1]'`, "headers", ""},
}

// In both modes, unpublishable rows are dead-lettered with a reason and the others are published. A
// row with an unconfigured status is ignored.
func TestUnusualRows(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"wal", "polling"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Bare(), fixture.Set("RELAY_MODE", mode),
				fixture.Set("OUTBOX_TABLE", "public.messages"), fixture.Set("OUTBOX_COLUMN_EVENT_ID", "-"),
				fixture.Set("OUTBOX_COLUMN_AGGREGATE_TYPE", "-"), fixture.Set("OUTBOX_COLUMN_EVENT_TYPE", "-"), fixture.Set("OUTBOX_COLUMN_AGGREGATE_ID", "owner"),
				fixture.Set("OUTBOX_COLUMN_PAYLOAD", "body"), fixture.Set("OUTBOX_COLUMN_HEADERS", "options"),
				fixture.Set("OUTBOX_PENDING", "status=NEW"), fixture.Set("OUTBOX_PUBLISHED", "status=SENT"),
				fixture.Set("ROUTER_TOPIC", "{service}.{body.kind}"), fixture.Set("ROUTER_HEADERS", "note"),
				fixture.Set("ROUTER_PARTITION", "part"), fixture.Set("KAFKA_TOPIC_PARTITIONS", "4"))

			f.DB.Exec(t,
				`CREATE TABLE messages (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), name text, owner text NOT NULL, body text, note text, options text, part int,
				status text NOT NULL DEFAULT 'NEW', created_at timestamptz NOT NULL DEFAULT clock_timestamp())`)
			if b := fixture.Command(t, f.Environ(), "migrate", "up"); b.Code(t) != 0 {
				t.Fatal(b.Log())
			}

			r := f.Relay(t).Ready(t)
			for _, row := range unusualRows {
				f.DB.Exec(t, "INSERT INTO messages (name, "+row.columns+") VALUES ('"+row.name+"', "+row.values+")")
			}

			f.DB.Exec(t, `INSERT INTO messages (name, owner, body, status) VALUES ('whose status nobody knows', 'z', '{"kind": "order"}', 'HALF-DONE')`)
			f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM messages WHERE status = 'NEW'")
			published := 0
			for _, row := range unusualRows {
				if row.reason == "" {
					published++
				}
			}

			records := f.Events(t, published)
			for _, row := range unusualRows {
				id := f.DB.Text(t, "SELECT id FROM messages WHERE name = '"+row.name+"'")
				why := f.DB.Text(t, "SELECT coalesce(max(letter_error), '') FROM messages_dead_letter WHERE id = '"+id+"'")
				if (why == "") != (row.reason == "") || !strings.Contains(why, row.reason) {
					t.Errorf("%s: dead-letter reason is %q, want %q", row.name, why, row.reason)
				}

				for _, record := range records {
					if event, _ := harness.HeaderOf(record, "event_id"); event != id {
						continue
					}

					name, want, _ := strings.Cut(row.headers, "=")
					if got, _ := harness.HeaderOf(record, name); got != want {
						t.Errorf("%s: header %s is %q, want %q", row.name, name, got, want)
					}
					if note, there := harness.HeaderOf(record, "note"); there != (name == "note") {
						t.Errorf("%s: header note is there with %q, and the column is NULL", row.name, note)
					}
				}
			}

			if status := f.DB.Text(t, "SELECT status FROM messages WHERE owner = 'z'"); status != "HALF-DONE" {
				t.Errorf("the unconfigured status was changed to %s", status)
			}
			r.Stop(t)
		})
	}
}
