package deadletter

import (
	"fmt"
	"testing"

	"walrelay/test/integration/fixture"
)

// setTypes changes the type of the payload, the headers and the key. The key is text if the others are jsonb.
func setTypes(t *testing.T, f *fixture.Fixture, table, from, to string) {
	t.Helper()
	if from == to {
		return
	}

	using := "%[1]s::text::%[2]s"
	if to == "bytea" {
		using = "convert_to(%[1]s::text, 'UTF8')"
	} else if from == "bytea" {
		using = "convert_from(%[1]s, 'UTF8')::%[2]s"
	}

	sql := "ALTER TABLE " + table + " DROP CONSTRAINT IF EXISTS outbox_headers_check" // one statement rewrites the table once
	for _, column := range []string{"payload", "headers", "partition_key"} {
		typ := to
		if column == "partition_key" && to == "jsonb" {
			typ = "text"
		}
		sql += fmt.Sprintf(", ALTER %[1]s TYPE %[2]s USING "+using, column, typ)
	}
	f.DB.Exec(t, sql)
}

// The dead letter of a message is released with the bytes that the writer sent, whenever the types change.
func TestMessageKeepsItsBytesAcrossAChangeOfType(t *testing.T) {
	t.Parallel()
	type types struct{ outbox, deadLetters string }
	for name, c := range map[string]struct {
		before, after types
		inSlot        bool // the message is dead-lettered after the change
	}{
		"slot, to bytea":          {types{"text", "text"}, types{"bytea", "text"}, true},
		"slot, both to bytea":     {types{"text", "text"}, types{"bytea", "bytea"}, true},
		"slot, from bytea":        {types{"bytea", "bytea"}, types{"text", "bytea"}, true},
		"slot, both from bytea":   {types{"bytea", "bytea"}, types{"text", "text"}, true},
		"slot, both to jsonb":     {types{"bytea", "bytea"}, types{"jsonb", "jsonb"}, true},
		"stored, to bytea":        {types{"text", "bytea"}, types{"bytea", "bytea"}, false},
		"stored, from bytea":      {types{"bytea", "text"}, types{"text", "text"}, false},
		"normalised, to bytea":    {types{"text", "jsonb"}, types{"bytea", "jsonb"}, false},
		"normalised, both change": {types{"jsonb", "jsonb"}, types{"bytea", "bytea"}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_MODE", "wal"), fixture.Set("REPLICATION_MESSAGE_PREFIX", "outbox"), fixture.Set("RELAY_AFTER_PUBLISH", "keep"),
				fixture.Set("RELAY_KEEP_DEAD_LETTERS", "true"), fixture.Set("KAFKA_TOPIC_PARTITIONS", "1"))
			topic := f.Service + ".order.created"
			setTypes(t, f, "outbox", "jsonb", c.before.outbox)
			setTypes(t, f, "outbox_dead_letter", "jsonb", c.before.deadLetters)
			f.Walrelay(t, 0, "migrate", "up", "--functions")
			r := f.Relay(t).Ready(t)
			f.Walrelay(t, 0, "pause", "--topic", topic)
			if c.inSlot {
				r.Stop(t)
			}

			var want []string
			const unnormalised, headers = `{"b":"\\",  "a":2}`, `{"traceparent": "a\\b"}`
			if c.before.outbox == "jsonb" { // outbox_emit would normalise the payload
				f.DB.Text(t, `SELECT pg_logical_emit_message(true, 'outbox', '{"event_id": "' || gen_random_uuid() || '", "aggregate_type": "Order",
					"aggregate_id": "1", "event_type": "Created", "payload": `+unnormalised+`, "headers": `+headers+`}')`)
				want = append(want, "1="+unnormalised+` a\b`)
			} else {
				for _, value := range []string{`\x41`, `ü\\b\101`, unnormalised} {
					f.DB.Text(t, fmt.Sprintf("SELECT outbox_emit('Order', '1', 'Created', '%[1]s'::text, partition_key => '%[1]s', headers => '%s')", value, headers))
					want = append(want, value+"="+value+` a\b`)
				}
			}
			if c.before.outbox == "bytea" { // outbox_emit takes no binary key, so this imitates its message
				for _, value := range []string{"a\x00b", "\xff\\"} {
					f.DB.Text(t, fmt.Sprintf(`SELECT pg_logical_emit_message(true, 'outbox', '{"":"0 2950 25 25 25 17 17 25 17","event_id":"' || gen_random_uuid() ||
						'","aggregate_type":"Order","aggregate_id":"1","event_type":"Created","payload":"\\x%[1]x",' ||
						'"headers":null,"topic":null,"partition_key":"\\x%[1]x"}')`, value))
					want = append(want, value+"="+value)
				}
			}

			f.DB.Text(t, "SELECT outbox_emit('Order', 'edited', 'Created', '1'::text)")
			want = append(want, "edited=2")
			await := func() {
				f.DB.Eventually(fixture.Within(t, fixture.Limit), t, fmt.Sprint(len(want)), "SELECT count(*) FROM outbox_dead_letter")
			}
			if !c.inSlot {
				await()
				r.Stop(t)
			}

			setTypes(t, f, "outbox", c.before.outbox, c.after.outbox)
			setTypes(t, f, "outbox_dead_letter", c.before.deadLetters, c.after.deadLetters)
			r = f.Relay(t).Ready(t)
			await()

			f.Walrelay(t, 0, "dead-letter", "show", f.DB.Text(t, "SELECT event_id FROM outbox_dead_letter ORDER BY letter DESC OFFSET 1 LIMIT 1"))
			f.DB.Exec(t, "UPDATE outbox_dead_letter SET payload = '2' WHERE aggregate_id = 'edited'")
			f.Walrelay(t, 0, "resume", "--topic", topic)
			same(t, copies(t, f, topic, len(want)), want...)
			r.Stop(t)
		})
	}
}

// The first release with messages stored their values in letter_rest without a type.
func TestReleasedMessageAcrossAChangeOfType(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ from, to, payload, want string }{
		{"bytea", "text", `"\\x00ff5c"`, "\x00\xff\\"},
		{"jsonb", "bytea", `"a\\b"`, `"a\\b"`},
	} {
		t.Run(c.from, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("KAFKA_TOPIC_PARTITIONS", "1"))
			topic := f.Service + ".order.created"
			r := f.Relay(t).Ready(t)
			f.Walrelay(t, 0, "pause", "--topic", topic)
			f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '1', 'Created', '1')")
			awaitDeadLetters(t, f, "1 paused")
			r.Stop(t)
			stored := c.payload
			if c.from == "jsonb" {
				stored = fmt.Sprintf("%q", stored)
			}

			f.DB.Exec(t, `UPDATE outbox_dead_letter SET payload = NULL, letter_rest = '{"columns": {"payload": `+stored+`}}'`)
			setTypes(t, f, "outbox", "jsonb", c.to)
			setTypes(t, f, "outbox_dead_letter", "jsonb", c.to)
			r = f.Relay(t).Ready(t)
			f.Walrelay(t, 0, "resume", "--topic", topic)
			same(t, copies(t, f, topic, 1), "1="+c.want)
			r.Stop(t)
		})
	}
}
