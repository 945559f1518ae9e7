package tables

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

const nullableColumns = `id bigint GENERATED ALWAYS AS IDENTITY, event_id uuid NOT NULL DEFAULT gen_random_uuid(), aggregate_type text, aggregate_id text,
	event_type text, topic text, payload jsonb, created_at timestamptz NOT NULL DEFAULT now(), published_at timestamptz`

// migrateUp runs walrelay migrate up, and returns its exit code and output.
func migrateUp(t *testing.T, f *fixture.Fixture) (int, string) {
	t.Helper()
	b := fixture.Command(t, f.Environ(), "migrate", "up")
	return b.Code(t), b.Log()
}

func TestRowThatNamesItsTopicNeedsNoAggregate(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"wal", "polling"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Bare(), fixture.Set("RELAY_MODE", mode))
			f.DB.Exec(t, "CREATE TABLE outbox ("+nullableColumns+", PRIMARY KEY (id))")
			if code, text := migrateUp(t, f); code != 0 {
				t.Fatal(text)
			}

			f.Relay(t).Ready(t)
			f.DB.Exec(t, fmt.Sprintf(`INSERT INTO outbox (topic, aggregate_type, aggregate_id, event_type, payload)
				VALUES ('%s.reports', NULL, NULL, NULL, '1'), (NULL, 'Order', NULL, 'Placed', '2')`, f.Service))
			f.Settled(t)

			records := f.ReadAll(t)
			if len(records) != 1 || string(records[0].Value) != "1" || records[0].Key != nil {
				t.Fatalf("got %+v, want the first row without a key", records)
			}
			if value, found := harness.HeaderOf(records[0], "aggregate_type"); found {
				t.Errorf("the header aggregate_type is %q", value)
			}
			if got := f.DB.Text(t, "SELECT string_agg(id::text, ' ') FROM outbox_dead_letter"); got != "2" {
				t.Errorf("dead letters: %q, want only the row without a topic", got)
			}
		})
	}
}

// Marking moves a row to another partition, which the stream delivers as an insert. That must neither
// publish the row again, nor dead-letter it again.
func TestOutboxPartitionedByItsMark(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		mode, key, waiting string
		settings           []fixture.Option
	}{
		"streaming": {mode: "auto", key: "published_at", waiting: "NULL"},
		"polling":   {mode: "polling", key: "published_at", waiting: "NULL"},
		"by status": {mode: "wal", key: "status", waiting: "'NEW'",
			settings: []fixture.Option{fixture.Set("OUTBOX_PENDING", "status=NEW"), fixture.Set("OUTBOX_PUBLISHED", "status=SENT")}},
		"exactly once": {mode: "wal", key: "published_at", waiting: "NULL", settings: []fixture.Option{fixture.Set("RELAY_DELIVERY", "exactly-once")}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, append(c.settings, fixture.Bare(), fixture.Set("RELAY_MODE", c.mode))...)
			f.DB.Exec(t, fmt.Sprintf(`CREATE TABLE outbox (%s, status text NOT NULL DEFAULT 'NEW') PARTITION BY LIST (%s);
				CREATE TABLE outbox_waiting PARTITION OF outbox FOR VALUES IN (%s); CREATE TABLE outbox_done PARTITION OF outbox DEFAULT;
				CREATE INDEX ON outbox_waiting (id)`, nullableColumns, c.key, c.waiting))

			_, refusal := migrateUp(t, f)
			f.DB.Exec(t, regexp.MustCompile(`CREATE [A-Z ]*INDEX.*`).FindString(refusal))
			if code, text := migrateUp(t, f); code != 0 {
				t.Fatal(text)
			}

			write := func(rows string) {
				f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES "+rows)
				f.Settled(t)
			}

			r := f.Relay(t).Ready(t)
			write(`('Order', 'a', 'Placed', '1'), (NULL, 'b', 'Placed', '0')`)
			write(`('Order', 'a', 'Placed', '2')`) // follows the moves in the stream
			r.Stop(t)
			f.Relay(t).Ready(t)
			write(`('Order', 'a', 'Placed', '3')`)

			var values []string
			for _, record := range f.ReadAll(t) {
				values = append(values, string(record.Value))
			}
			if got := strings.Join(values, " "); got != "1 2 3" {
				t.Errorf("published: %s", got)
			}

			deadLetters := f.DB.Text(t, "SELECT count(*) FROM outbox_dead_letter")
			if counted := r.Metric(t, "walrelay_rows_held_total"); deadLetters != "1" || counted != 1 {
				t.Errorf("%s dead letters, counted as %v; want 1", deadLetters, counted)
			}
			if c.mode == "polling" {
				f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "t", "SELECT n_tup_del >= 3 FROM pg_stat_user_tables WHERE relname = 'outbox_waiting'")
				for _, found := range f.Doctor(t) {
					if found.Check == "deletes" {
						t.Errorf("doctor takes moved rows for deleted ones: %s", found.Text)
					}
				}
			}
		})
	}
}
