package retention

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// insertMails writes events of a key with an e-mail address in the payload. topic is an SQL expression.
func insertMails(t *testing.T, f *fixture.Fixture, key, topic string, events int) {
	t.Helper()
	f.DB.Exec(t, fmt.Sprintf(`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, topic)
		SELECT 'Customer', '%[1]s', 'Changed', '"%[1]s@example.com"', %[2]s FROM generate_series(1, %[3]d)`, key, topic, events))
	f.Settled(t)
}

// keysWithMailsSQL lists the keys of the dead letters that hold an address anywhere.
const keysWithMailsSQL = "SELECT coalesce(string_agg(DISTINCT letter_key, ' '), '') FROM outbox_dead_letter d WHERE d::text LIKE '%@example.com%'"

func TestRetentionErasesCompletedDeadLetters(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("OUTBOX_RETENTION", "1h"))
	f.DB.Exec(t, "ALTER TABLE outbox ADD note text DEFAULT 'note@example.com'") // dead letters store it in letter_rest
	r := f.Relay(t).Ready(t)
	f.DB.Exec(t, fmt.Sprintf("SELECT pg_copy_logical_replication_slot('%[1]s', '%[1]s_0')", f.Slot))
	topic := f.Service + ".customer.changed"
	f.Walrelay(t, 0, "pause", "--topic", topic)
	insertMails(t, f, "expired", "NULL", 1200) // more than one batch
	insertMails(t, f, "recent", "NULL", 1)
	insertMails(t, f, "row-exists", "NULL", 1)
	insertMails(t, f, "waiting", "'no topic'", 1)
	insertMails(t, f, "discarded", "'the error quotes me@example.com'", 1)
	f.Walrelay(t, 0, "dead-letter", "discard", "--key", "discarded", "--yes")
	f.Walrelay(t, 0, "resume", "--topic", topic)
	r.Stop(t)

	f.DB.Exec(t, `UPDATE outbox SET published_at = now() - interval '2 hours' WHERE aggregate_id <> 'row-exists';
		UPDATE outbox_dead_letter SET letter_done_at = letter_done_at - interval '2 hours' WHERE letter_key <> 'recent'`)
	const keptSQL = "SELECT md5(string_agg((letter, id, event_id, letter_key, letter_position, letter_request)::text, '' ORDER BY letter)) FROM outbox_dead_letter"
	kept := f.DB.Text(t, keptSQL)
	r = f.Relay(t).Ready(t)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "recent row-exists waiting", keysWithMailsSQL)
	r.Stop(t)
	if f.DB.Text(t, keptSQL) != kept {
		t.Error("the ids, keys or positions of the dead letters have changed")
	}

	// With an old slot and no progress, only the dead letters keep the relay from publishing their events again.
	f.DB.Exec(t, "TRUNCATE walrelay_state")
	f.Setenv("REPLICATION_SLOT", f.Slot+"_0")
	r = f.Relay(t).Ready(t)
	insertMails(t, f, "new", "NULL", 1)
	r.Stop(t)
	if n := len(f.ReadAll(t)); n != 1203 {
		t.Errorf("Kafka has %d records, want 1203", n)
	}
}

// The relay advises these changes for a table in which only an integer identifies a row.
func TestAdvisedChangesAfterErasure(t *testing.T) {
	t.Parallel()
	const (
		nullable   = "created_at timestamptz DEFAULT now(),"
		setNotNull = "ALTER TABLE outbox ALTER created_at SET NOT NULL"
		addCreated = " ADD created_at timestamptz NOT NULL DEFAULT now();"
	)

	for name, c := range map[string]struct {
		columns, change string
		replay          bool
	}{
		"NOT NULL":                       {columns: nullable, change: setNotNull, replay: true},
		"NOT NULL after 08b23232 erased": {columns: nullable, change: "UPDATE outbox_dead_letter SET created_at = NULL; " + setNotNull},
		"created_at in both tables":      {change: "ALTER TABLE outbox" + addCreated + "ALTER TABLE outbox_dead_letter" + addCreated},
		"created_at in the outbox":       {change: "ALTER TABLE outbox" + addCreated, replay: true},
		"order column":                   {change: "ALTER TABLE outbox ADD walrelay_order bigserial", replay: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Bare(), fixture.Set("OUTBOX_RETENTION", "1h"), fixture.Set("OUTBOX_COLUMN_EVENT_ID", "-"))
			f.DB.Exec(t, "CREATE TABLE outbox (id bigserial PRIMARY KEY, "+c.columns+
				"aggregate_type text, aggregate_id text, event_type text, payload jsonb, topic text, published_at timestamptz)")
			f.Walrelay(t, 0, "migrate", "up")
			f.Setenv("ROUTER_TOPIC_ALLOW", "other")
			r := f.Relay(t).Ready(t)
			f.DB.Exec(t, fmt.Sprintf("SELECT pg_copy_logical_replication_slot('%[1]s', '%[1]s_0')", f.Slot))
			insertMails(t, f, "discarded", "NULL", 1)
			f.Walrelay(t, 0, "dead-letter", "discard", "--key", "discarded", "--yes")
			r.Stop(t)

			f.Remove("ROUTER_TOPIC_ALLOW")
			f.DB.Exec(t, "UPDATE outbox_dead_letter SET letter_done_at = letter_done_at - interval '2 hours'")
			r = f.Relay(t).Ready(t)
			f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "", keysWithMailsSQL)
			r.Stop(t)

			f.DB.Exec(t, c.change)
			if c.replay { // a stream would otherwise resume after the newest dead letter
				f.DB.Exec(t, "TRUNCATE walrelay_state; UPDATE outbox_dead_letter SET letter_held_at = now() + interval '1 hour'")
				f.Setenv("REPLICATION_SLOT", f.Slot+"_0")
			}

			r = f.Relay(t).Ready(t)
			insertMails(t, f, "new", "NULL", 1)
			fixture.Await(t, "a round has succeeded", func() bool { return r.Metric(t, "walrelay_retention_last_success_timestamp_seconds") > 0 })
			r.Stop(t)
			if n := len(f.ReadAll(t)); n != 1 {
				t.Errorf("Kafka has %d records, want only the new one", n)
			}
		})
	}
}

// The role of a relay that halts at a poison row may be allowed only to read the dead letters of its predecessor.
func TestErasingWithoutPrivilege(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("OUTBOX_RETENTION", "1h"), fixture.Set("RELAY_ON_POISON", "halt"))
	role := f.UseRelayRole(t)
	f.DB.Exec(t, "REVOKE INSERT, UPDATE, DELETE ON outbox_dead_letter FROM "+role)
	f.DB.Exec(t, `INSERT INTO outbox_dead_letter (id, event_id, payload, letter_key, letter_reason, letter_done_at, letter_rest)
		VALUES (-1, gen_random_uuid(), '"a@example.com"', 'a', 'poison', now(), '{"row_id": "7", "id_generation": "9", "message": "m"}')`)
	r := f.Relay(t).Ready(t)
	fixture.Await(t, "a round has succeeded", func() bool { return r.Metric(t, "walrelay_retention_last_success_timestamp_seconds") > 0 })
	r.Stop(t)

	f.DB.Exec(t, "UPDATE outbox_dead_letter SET letter_done_at = now() - interval '2 hours'")
	r = f.Relay(t).Ready(t)
	r.Await(t, `GRANT UPDATE ON \"public\".\"outbox_dead_letter\"`)
	r.Stop(t)

	f.DB.Exec(t, "GRANT UPDATE ON outbox_dead_letter TO "+role)
	r = f.Relay(t).Ready(t)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, `{"row_id":"7","id_generation":"9"}`, "SELECT concat(payload, letter_rest) FROM outbox_dead_letter")
	r.Stop(t)
}

// erase runs the shell commands of the manual's page, with other values for some of its variables. It returns the page's SQL.
func erase(t *testing.T, f *fixture.Fixture, variables string) (sql string) {
	t.Helper()
	if _, err := exec.LookPath("psql"); err != nil {
		harness.Skip(t, t.Name(), "psql is not installed")
	}

	page, err := os.ReadFile("../../../docs/operate/erasure.md")
	if err != nil {
		t.Fatal(err)
	}

	script := "set -e\n"
	for _, block := range regexp.MustCompile("(?s)```(sh|sql)\n(.*?)```").FindAllStringSubmatch(string(page), -1) {
		if block[1] == "sql" {
			sql += block[2]
		} else {
			script += block[2] + variables + "\n"
		}
	}

	programs := t.TempDir()
	if err := os.Symlink(fixture.Build(t), filepath.Join(programs, "walrelay")); err != nil {
		t.Fatal(err)
	}

	shell := exec.CommandContext(t.Context(), "sh", "-c", script)
	shell.Env = append(f.Environ(), "ADMIN="+f.DB.URL(), "PATH="+programs+":"+os.Getenv("PATH"))
	if out, err := shell.CombinedOutput(); err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}
	return sql
}

// The code blocks of the manual's page remove one customer's data from the database, and nobody else's.
func TestErasureAsInTheManual(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	r := f.Relay(t).Ready(t)
	for _, key := range []string{"customer-42", "customer-43"} {
		insertMails(t, f, key, "NULL", 1)
		insertMails(t, f, key, "'no topic'", 1)
		insertMails(t, f, key, "NULL", 1) // blocked
	}

	f.DB.Exec(t, erase(t, f, `person="aggregate_id = 'customer-42'"`))
	f.Events(t, 3)
	r.Stop(t)

	const rowsSQL = "SELECT string_agg(DISTINCT aggregate_id, ' ') FROM outbox o WHERE o::text LIKE '%@example.com%'"
	for _, sql := range []string{rowsSQL, keysWithMailsSQL} {
		if got := f.DB.Text(t, sql); got != "customer-43" {
			t.Errorf("%s returns %q, want only customer-43", sql, got)
		}
	}

	last := make(map[string][]byte)
	for _, record := range f.ReadAll(t) {
		last[string(record.Key)] = record.Value
	}
	if last["customer-42"] != nil || last["customer-43"] == nil {
		t.Errorf("the last values are %q, want a tombstone only for customer-42", last)
	}
	f.Walrelay(t, 0, "audit")
}

// The events of an existing table have the key of an order, and name the person only in their payload.
func TestErasureByAFieldOfAnExistingTable(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Bare(), fixture.Superuser(), fixture.Set("OUTBOX_TABLE", "payment_events"), fixture.Set("OUTBOX_COLUMN_EVENT_ID", "id"),
		fixture.Set("OUTBOX_COLUMN_AGGREGATE_TYPE", "-"), fixture.Set("OUTBOX_COLUMN_AGGREGATE_ID", "order_id"), fixture.Set("OUTBOX_COLUMN_EVENT_TYPE", "type"),
		fixture.Set("OUTBOX_COLUMN_PAYLOAD", "body"), fixture.Set("OUTBOX_COLUMN_PUBLISHED_AT", "sent_at"), fixture.Set("ROUTER_TOPIC", "{service}.{type}"))
	f.DB.Exec(t, `CREATE TABLE payment_events (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), order_id text NOT NULL, type text NOT NULL, body jsonb NOT NULL,
		created_at timestamptz NOT NULL DEFAULT now(), sent_at timestamptz)`)
	f.Walrelay(t, 0, "migrate", "up")

	r := f.Relay(t).Ready(t)
	f.DB.Exec(t, `INSERT INTO payment_events (order_id, type, body)
		SELECT customer || type, type, jsonb_build_object('customer_id', customer, 'mail', customer || '@example.com')
		FROM generate_series(42, 43) customer, unnest(ARRAY['paid', 'no topic']) type`)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0 2",
		"SELECT count(*) || ' ' || (SELECT count(*) FROM payment_events_dead_letter) FROM payment_events WHERE sent_at IS NULL")

	erase(t, f, `person="body ->> 'customer_id' = '42'" table=payment_events event_id=id published="sent_at IS NOT NULL" personal=body`)
	r.Stop(t)
	for table, want := range map[string]string{"payment_events": "43 43", "payment_events_dead_letter": "43"} {
		if got := f.DB.Text(t, `SELECT string_agg(substring(t::text FROM '(\d+)@example'), ' ') FROM `+table+" t"); got != want {
			t.Errorf("%s has the addresses of %q, want %q", table, got, want)
		}
	}
}
