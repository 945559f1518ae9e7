package slot

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// The schema changes while the relay is down and the slot holds a row of the old schema. Each event
// is published once, using the current columns.
func TestTheTableChanges(t *testing.T) {
	t.Parallel()
	const insert = "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', "
	for _, c := range []struct {
		name, change string
		set          map[string]string
		after        string // INSERT for key 2 after the change; empty for the default
		topics       string // expected topics of keys 1 and 2; empty for the default
	}{
		{
			name: "column renamed", change: "ALTER TABLE outbox RENAME payload TO body",
			set:   map[string]string{"OUTBOX_COLUMN_PAYLOAD": "body"},
			after: "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, body) VALUES ('Order', '2', 'Placed', '{}')",
		},
		{
			name: "column added", change: "ALTER TABLE outbox ADD kind text NOT NULL DEFAULT 'Changed'",
			set: map[string]string{"OUTBOX_COLUMN_EVENT_TYPE": "kind"}, topics: "order.changed order.changed",
		},
		{
			name: "optional column renamed", change: "ALTER TABLE outbox RENAME topic TO channel; UPDATE outbox SET channel = '{service}.other'",
			set: map[string]string{"OUTBOX_COLUMN_TOPIC": "channel"}, topics: "other order.placed",
		},
		{
			name: "event id generated", change: "ALTER TABLE outbox DROP event_id, ADD event_id uuid GENERATED ALWAYS AS (md5(id::text)::uuid) STORED UNIQUE",
		},
		{
			name: "types widened", change: "ALTER TABLE outbox ALTER payload TYPE text, ALTER aggregate_id TYPE varchar(900)",
		},
	} {
		for _, mode := range []string{"wal", "auto"} {
			if c.name == "event id generated" && mode == "wal" {
				continue // generated columns are not replicated, so wal mode refuses to start
			}
			t.Run(c.name+"/"+mode, func(t *testing.T) {
				t.Parallel()
				f := auto(t, fixture.Set("RELAY_MODE", mode))
				r := f.Relay(t).Ready(t)
				awaitMode(t, r, "wal")
				r.Stop(t)
				f.DB.Exec(t, insert+"'1', 'Placed', '{}')")
				f.DB.Exec(t, strings.ReplaceAll(c.change, "{service}", f.Service))
				if c.after == "" {
					c.after = insert + "'2', 'Placed', '{}')"
				}

				f.DB.Exec(t, c.after)
				for name, value := range c.set {
					f.Setenv(name, value)
				}

				r = f.Relay(t).Ready(t)
				f.Events(t, 2)
				f.Settled(t)
				r.Stop(t)

				topics := map[string]string{}
				for _, record := range f.Consumer(t).Records() {
					if key := string(record.Key); topics[key] != "" {
						t.Errorf("the event of key %s is published twice", key)
					}
					topics[string(record.Key)] = strings.TrimPrefix(record.Topic, f.Service+".")
				}

				if c.topics == "" {
					c.topics = "order.placed order.placed"
				}
				if got := strings.Join([]string{topics["1"], topics["2"]}, " "); got != c.topics || len(topics) != 2 {
					t.Errorf("keys %v went to %q, want %q", slices.Sorted(maps.Keys(topics)), got, c.topics)
				}
			})
		}
	}
}

// ORMs often update a row in the transaction that inserts it. RELAY_MODE=wal publishes the inserted
// values, whether the row is live or part of a backlog, and the relay warns.
func TestRowsThatAreChanged(t *testing.T) {
	t.Parallel()
	for payload, afterPublish := range map[string]string{"jsonb": "mark", "bytea": "delete"} {
		t.Run(payload, func(t *testing.T) {
			t.Parallel()
			f := auto(t, fixture.Set("RELAY_MODE", "wal"), fixture.Set("RELAY_AFTER_PUBLISH", afterPublish), fixture.Payload(payload))
			write := func(key string) {
				f.DB.Exec(t, `BEGIN; INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '`+key+`', 'placed', '{"total": 0}');
					UPDATE outbox SET payload = '{"total": 42}' WHERE aggregate_id = '`+key+`'; COMMIT`)
			}

			r := f.Relay(t).Ready(t)
			awaitMode(t, r, "wal")
			write("1")
			r.Await(t, "the application changes rows")
			fixture.Contains(t, r.Log(), "RELAY_MODE=auto helps only if the update is in the inserting transaction")
			r.Stop(t)
			write("2")
			r = f.Relay(t).Ready(t)
			r.Await(t, "the application changes rows")
			r.Stop(t)
			records := f.Events(t, 2)
			if len(records) != 2 {
				t.Errorf("%d records of 2 events", len(records))
			}

			for _, record := range records {
				if string(record.Value) != `{"total": 0}` {
					t.Errorf("key %s: got %s, want the inserted payload", record.Key, record.Value)
				}
			}
		})
	}
}
