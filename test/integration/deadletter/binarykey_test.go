package deadletter

import (
	"fmt"
	"testing"

	"walrelay/outbox"
	"walrelay/test/integration/fixture"
)

// A bytea key stays blocked across a restart, and a dead letter keeps its key if the type of the column changes.
func TestByteaKey(t *testing.T) {
	const toBytea = "ALTER partition_key TYPE bytea USING convert_to(partition_key, 'UTF8')"
	for name, c := range map[string]struct {
		mode        string
		messages    bool
		deadLetters string // the type of the dead-letter table's column
	}{
		"polled":                  {"polling", false, "bytea"},
		"streamed":                {"wal", false, "text"},
		"messages":                {"wal", true, "bytea"},
		"messages, formerly text": {"wal", true, "text"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_MODE", c.mode), fixture.Set("POLLING_INTERVAL", "50ms"), fixture.Set("KAFKA_TOPIC_PARTITIONS", "1"))
			dead := f.Service + ".dead"
			topic := f.Service + ".order.created"
			f.Setenv("RELAY_DEAD_LETTER_TOPIC", dead)
			f.DB.Exec(t, "ALTER TABLE outbox "+toBytea)
			if c.deadLetters == "bytea" {
				f.DB.Exec(t, "ALTER TABLE outbox_dead_letter "+toBytea)
			}
			if c.messages {
				f.Setenv("REPLICATION_MESSAGE_PREFIX", "outbox")
				f.Setenv("RELAY_AFTER_PUBLISH", "keep")
				f.Setenv("RELAY_KEEP_DEAD_LETTERS", "true")
			}

			n := 0
			write := func(key, topic string) {
				n++
				sql := "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, partition_key, topic) VALUES ('Order', '1', 'Created', '%d', '%s', '%s')"
				if c.messages {
					sql = `SELECT pg_logical_emit_message(true, 'outbox', json_build_object('event_id', gen_random_uuid(), 'aggregate_type', 'Order',
						'aggregate_id', '1', 'event_type', 'Created', 'payload', %d, 'partition_key', '%s', 'topic', '%s')::text)`
				}
				f.DB.Exec(t, fmt.Sprintf(sql, n, key, topic))
			}

			release := func(key string) {
				f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL WHERE letter_key = '"+key+"'")
				f.Walrelay(t, 0, "dead-letter", "retry", "--key", key, "--wait", "50s")
			}
			const binary = `"\x00\xff\\"`

			r := f.Relay(t).Ready(t)
			for _, key := range []string{`\x00ff5c`, `\x`, `\x5c783431`} {
				write(key, "no topic")
			}
			awaitDeadLetters(t, f, binary+" poison", " poison", `\x41 poison`)
			why := " poison unroutable " + topic
			same(t, copies(t, f, dead, 3), "\x00\xff\\=1"+why, "=2"+why, `\x41=3`+why)
			r.Stop(t)

			r = f.Relay(t).Ready(t)
			write(`\x00ff5c`, topic)
			write(`\x`, topic)
			write(`\x00fe5c`, topic)
			awaitDeadLetters(t, f, binary+" poison", " poison", `\x41 poison`, binary+" behind", " behind")
			fixture.Contains(t, f.Walrelay(t, 0, "dead-letter", "list"), binary)

			copies(t, f, topic, 1)
			release(binary)
			awaitDeadLetters(t, f, " poison", `\x41 poison`, " behind")
			release("")
			awaitDeadLetters(t, f, `\x41 poison`)
			r.Stop(t)

			f.DB.Exec(t, "DELETE FROM outbox WHERE payload::text <> '3'; ALTER TABLE outbox ALTER partition_key TYPE text USING convert_from(partition_key, 'UTF8')")
			r = f.Relay(t).Ready(t)
			write(`\x41`, topic)
			awaitDeadLetters(t, f, `\x41 poison`, `\x41 behind`)
			r.Stop(t)

			f.DB.Exec(t, "ALTER TABLE outbox "+toBytea)
			r = f.Relay(t).Ready(t)
			release(`\x41`)
			same(t, copies(t, f, topic, 7), "\x00\xfe\\=6", "\x00\xff\\=1", "\x00\xff\\=4", "=2", "=5", `\x41=3`, `\x41=7`)
			r.Stop(t)
		})
	}
}

// The SQL functions take the key as text and store its bytes.
func TestByteaKeyFromFunctions(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("REPLICATION_MESSAGE_PREFIX", "outbox"), fixture.Set("RELAY_AFTER_PUBLISH", "keep"),
		fixture.Set("RELAY_KEEP_DEAD_LETTERS", "true"), fixture.Set("KAFKA_TOPIC_PARTITIONS", "1"))
	f.DB.Exec(t, "ALTER TABLE outbox ALTER partition_key TYPE bytea USING NULL")
	f.Walrelay(t, 0, "migrate", "up", "--functions")
	r := f.Relay(t).Ready(t)

	var want []string
	for _, key := range []string{`\x41`, `ü\\`, ""} {
		f.DB.Exec(t, fmt.Sprintf(`SELECT outbox_append('Order', '1', 'Created', '1', partition_key => '%[1]s');
			SELECT outbox_append_many(json_build_array(json_build_object(
				'aggregate_type', 'Order', 'aggregate_id', '1', 'event_type', 'Created', 'payload', 2, 'partition_key', '%[1]s')));
			SELECT outbox_emit('Order', '1', 'Created', '3', partition_key => '%[1]s')`, key))
		want = append(want, key+"=1", key+"=2", key+"=3")
	}

	same(t, copies(t, f, f.Service+".order.created", len(want)), want...)
	events, err := outbox.NewAppender(outbox.Config{})
	if err != nil {
		t.Fatal(err)
	}
	_, err = events.Emit(t.Context(), f.DB.Connect(t), outbox.Draft{AggregateType: "Order", AggregateID: "1", EventType: "Created", PartitionKey: "\x00\xff"})
	fixture.Contains(t, fmt.Sprint(err), "use Append for a binary key")
	r.Stop(t)
}
