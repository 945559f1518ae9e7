package slot

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/harness"
	"walrelay/test/harness/logcheck"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

const habitSQL = "SELECT coalesce(max(snapshot), 'none') FROM walrelay_state WHERE shard = " + staterow.Habit

func awaitHabit(t *testing.T, f *fixture.Fixture, want string) {
	t.Helper()
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, want, habitSQL)
}

// completeTable returns a relay that has published event 1, and has stored that rows are inserted complete. All types share a topic.
func completeTable(t *testing.T, opts ...fixture.Option) (*fixture.Fixture, *fixture.Relay) {
	t.Helper()
	f := auto(t, append(opts, fixture.Set("ROUTER_TOPIC", "{service}.{aggregate}"))...)
	r := streaming(t, f)
	f.DB.Exec(t, insert(1))
	awaitHabit(t, f, "complete")
	return f, r
}

// loggingServer is for tests that call queries.
func loggingServer(t *testing.T) *harness.Server {
	return harness.Fresh(t, harness.NoSync(), harness.Setting("log_statement", "all"), harness.Setting("log_line_prefix", "%n %a|"))
}

// queries counts the statements with which relays have read streamed rows from the table.
func queries(t *testing.T, s *harness.Server) (n int) {
	t.Helper()
	for _, statement := range s.Statements(t, "walrelay") {
		if strings.Contains(statement.Text, "walrelay:committed-row") || strings.Contains(statement.Text, "walrelay:following-rows") {
			n++
		}
	}
	return n
}

// ageBacklog makes the server send the events so late that the stream has not caught up after the first.
func ageBacklog(t *testing.T, f *fixture.Fixture) { f.DB.Exec(t, "SELECT pg_sleep(0.15)") }

// editPending changes the pending rows in a transaction that has written before, and so looks like a savepoint.
func editPending(payload string) string {
	return "BEGIN; CREATE TABLE job_runs (); UPDATE outbox SET payload = " + payload + " WHERE published_at IS NULL; COMMIT"
}

func TestLaterRedactionIsNotPublished(t *testing.T) {
	t.Parallel()
	f, r := completeTable(t)
	stop(t, f, r)
	for n := 2; n <= 4; n++ {
		f.DB.Exec(t, insert(n))
	}
	f.DB.Exec(t, editPending(`'{"redacted": true}'`))
	f.DB.Exec(t, filledIn(5, "")) // the inserting transaction's own version still counts

	r = streaming(t, f)
	expect(t, f, "1 2 3 4 5")
	r.Await(t, "the application changes rows")
	awaitHabit(t, f, "fills_in")
}

func TestRowsBeforeTheFirstStartShowTheHabit(t *testing.T) {
	t.Parallel()
	f := auto(t)
	f.DB.Exec(t, insert(1))
	streaming(t, f)
	awaitHabit(t, f, "complete")
}

func TestFilledInBacklogAfterAnIdleStart(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.Set("ROUTER_TOPIC", "{service}.{aggregate}"))
	f.DB.Exec(t, filledIn(1, "SAVEPOINT s;")) // it is polled
	r := streaming(t, f)
	f.Confirmed(t)
	stop(t, f, r)

	f.DB.Exec(t, strings.Replace(insert(2), "placed", "complete", 1)) // this match must not decide for the rest of the backlog
	f.DB.Exec(t, filledIn(3, "SAVEPOINT s;"))
	f.DB.Exec(t, filledIn(4, "SAVEPOINT s;"))
	ageBacklog(t, f)

	streaming(t, f)
	expect(t, f, "1 2 3 4")

	// Otherwise a later process that sees only the other type would take the table for complete.
	awaitHabit(t, f, "fills_in")
}

// The first event of the type ends with an empty payload, so it does not show whether the type is filled in.
func TestDraftsAfterAClearedPayload(t *testing.T) {
	t.Parallel()
	f := auto(t)
	streaming(t, f)
	f.DB.Exec(t, insert(1)+"UPDATE outbox SET payload = NULL WHERE id = lastval()")
	f.DB.Exec(t, insert(2)+filledIn(3, ""))
	expect(t, f, "1 2 3")
}

func TestClearedPayloadIsPublishedAsInserted(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.Payload("text"), fixture.Set("ROUTER_TOPIC", "{service}.{aggregate}"))
	streaming(t, f)
	for i, cleared := range []string{"NULL", "''", "'{}'", "'null'"} {
		f.DB.Exec(t, strings.Replace(insert(i+1), "placed", fmt.Sprint("type", i), 1)+"UPDATE outbox SET payload = "+cleared+" WHERE id = lastval()")
	}
	f.DB.Exec(t, filledIn(5, "")+transient(6))
	expect(t, f, "1 2 3 4 5 6")
}

func TestCorrectionCostsNoQueries(t *testing.T) {
	t.Parallel()
	s := loggingServer(t)
	f, r := completeTable(t, fixture.On(s))
	stop(t, f, r)
	f.DB.Exec(t, insert(2))
	f.DB.Exec(t, editPending("'-2'"))

	r = streaming(t, f)
	expect(t, f, "1 2")
	f.Settled(t)
	if strings.Contains(r.Log(), "read from the table") {
		t.Error("the relay reads every event from the table")
	}

	// The type's first empty payload is compared too, but no further one.
	before := queries(t, s)
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) "+
		"SELECT 'Order', n, 'other', (ARRAY['{}', 'null', '1'])[n % 3 + 1]::jsonb FROM generate_series(1, 200) n")
	f.Settled(t)
	if n := queries(t, s) - before; n > 8 { // two comparisons, and the samples of a slow machine
		t.Errorf("200 complete events took %d queries", n)
	}
}

func TestLockedPartition(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.Partitioned(), fixture.Set("ROUTER_TOPIC", "{service}.{aggregate}"))
	f.DB.Exec(t, "CREATE TABLE outbox_old PARTITION OF outbox FOR VALUES FROM ('2020-01-01') TO ('2020-01-02')")
	r := streaming(t, f)
	admin := f.DB.Connect(t)
	run := func(sql string) {
		t.Helper()
		if _, err := admin.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}

	f.DB.Exec(t, insert(1))
	awaitHabit(t, f, "complete")

	run("BEGIN; LOCK TABLE outbox_old")
	f.DB.Exec(t, strings.NewReplacer("placed", "cancelled", "WHERE", "WHERE created_at > '2021-01-01' AND").Replace(filledIn(2, ""))+insert(3))
	expect(t, f, "1 2 3")

	// A row that is not in its own partition may have moved to the locked one.
	f.DB.Exec(t, strings.NewReplacer("placed", "deleted", "WHERE", "WHERE created_at > '2021-01-01' AND").Replace(transient(4)))
	r.Await(t, "another transaction has locked the table or one of its partitions")
	run("COMMIT")
	expect(t, f, "1 2 3 4")

	// The tombstones of a complete type do not wait for that.
	run("BEGIN; LOCK TABLE outbox_old")
	f.DB.Exec(t, insertTombstone+insertTombstone+"DELETE FROM outbox WHERE created_at > '2021-01-01' AND payload IS NULL;"+insert(5))
	if got, want := payloads(t, f, 7), "1 2 3 4 NULL NULL 5"; got != want {
		t.Errorf("Kafka has %s, want %s", got, want)
	}
	run("COMMIT")
}

func TestFilledInRowsAreReadInBatches(t *testing.T) {
	t.Parallel()
	const columns = "aggregate_type text, aggregate_id text, event_type text, payload bytea, " +
		"created_at timestamptz NOT NULL DEFAULT now(), published_at timestamptz"
	s := loggingServer(t)
	for name, c := range map[string]struct {
		id      string // replaces the default table
		options []fixture.Option
		rows    int
		padding int
		least   int // queries
	}{
		"defaults":    {rows: 1000},
		"partitioned": {rows: 300, options: []fixture.Option{fixture.Partitioned()}},
		"uuid":        {rows: 1000, id: "id uuid PRIMARY KEY DEFAULT gen_random_uuid()"},
		"text":        {rows: 1000, id: "id text PRIMARY KEY DEFAULT gen_random_uuid()"},
		"serial only": {rows: 300, id: "id serial PRIMARY KEY"},
		"large":       {rows: 120, padding: 200_000, least: 10},
	} {
		t.Run(name, func(t *testing.T) { // not parallel, because they share the server's log
			options := append(c.options, fixture.On(s))
			if c.id != "" {
				options = append(options, fixture.Bare(), fixture.Superuser(), fixture.Set("OUTBOX_COLUMN_EVENT_ID", "id"))
			}
			f := auto(t, options...)
			value := "to_jsonb(n || repeat(' ', %d))"
			if c.id != "" {
				f.DB.Exec(t, "CREATE TABLE outbox ("+c.id+", "+columns+")")
				f.Walrelay(t, 0, "migrate", "up")
				value = `convert_to('"' || n || repeat(' ', %d) || '"', 'UTF8')`
			}

			stop(t, f, streaming(t, f))
			f.DB.Exec(t, fmt.Sprintf(`DO $$ DECLARE draft record; BEGIN FOR n IN 1..%d LOOP
				INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', 'a', 'placed', '{}') RETURNING id INTO draft;
				UPDATE outbox SET payload = `+value+` WHERE id = draft.id;
				COMMIT;
			END LOOP; END $$`, c.rows, c.padding))

			before := queries(t, s)
			streaming(t, f)
			f.Settled(t)
			records := f.ReadAll(t)
			if len(records) != c.rows {
				t.Fatalf("Kafka has %d records, want %d", len(records), c.rows)
			}
			for i, record := range records {
				if got := strings.Trim(string(record.Value), `" `); got != fmt.Sprint(i+1) {
					t.Fatalf("record %d has the payload %s", i+1, got)
				}
			}
			if n := queries(t, s) - before; n < c.least || n > 40 {
				t.Errorf("%d events took %d queries, want %d to 40", c.rows, n, c.least)
			}
		})
	}
}

func TestEmptyDraftOfAKnownType(t *testing.T) {
	t.Parallel()
	f, _ := completeTable(t)
	f.DB.Exec(t, strings.Replace(filledIn(2, ""), "'0'", "'{}'", 1))
	expect(t, f, "1 2")
}

// The comparison cannot tell these drafts from a job's edits, so it must leave them to the sample.
func TestEmptyDraftsOfAKnownTypeInSavepoints(t *testing.T) {
	t.Parallel()
	f, r := completeTable(t)
	events := 1
	write := func() {
		events++
		f.DB.Exec(t, strings.Replace(filledIn(events, "SAVEPOINT s;"), "'0'", "'{}'", 1))
		f.Settled(t)
	}
	fixture.Await(t, "the relay finds the drafts", func() bool {
		write()
		return strings.Contains(r.Log(), "read from the table")
	})

	write()
	if got := string(f.Events(t, events)[events-1].Value); got != fmt.Sprint(events) {
		t.Errorf("the last payload is %s, want %d", got, events)
	}
	logcheck.Absent(t, r.Log(), "the application changes rows")
}

func TestDraftsBeyondTheTypeLimit(t *testing.T) {
	t.Parallel()
	harness.Only(t, harness.Long) // each type costs a query
	f, _ := completeTable(t)
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) SELECT 'Order', 'a', 't' || n, '1' FROM generate_series(1, 4200) n")
	f.DB.Exec(t, filledIn(2, "")+strings.NewReplacer("placed", "new", "'0'", "'{}'").Replace(filledIn(3, "")))
	f.DB.Exec(t, strings.Replace(filledIn(4, ""), "placed", "newer", 1))
	f.DB.Exec(t, strings.Replace(insert(5), "placed", "edited", 1)) // the stream still lags, because it compares each type
	f.DB.Exec(t, "BEGIN; CREATE TABLE job_runs (); UPDATE outbox SET aggregate_id = 'anonymous' WHERE event_type = 'edited'; COMMIT")

	records := f.Events(t, 4205)
	if slices.ContainsFunc(records, func(r *kgo.Record) bool { return string(r.Key) != "a" }) {
		t.Fatal("a later edit of a key was published")
	}
	if got := string(records[4202].Value) + " " + string(records[4203].Value); got != "3 4" {
		t.Errorf("the further types have the payloads %s, want 3 4", got)
	}
}

// The type's first event is complete, so only a sample can find that later ones are changed after the insert.
func TestSampleDiffersFromItsRow(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct{ update, log, last string }{
		"key":                    {"UPDATE outbox SET aggregate_id = 'b'", "read from the table", "b/%d"},
		"payload in a savepoint": {"SAVEPOINT s; UPDATE outbox SET payload = to_jsonb(-id)", "read from the table", "a/-%d"},
		// SQL cannot tell this savepoint from a job that anonymizes pending rows.
		"key by another transaction id": {"SAVEPOINT s; UPDATE outbox SET aggregate_id = 'b'", "the application changes rows", "a/%d"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f, r := completeTable(t)
			events := 1
			write := func() {
				events++
				f.DB.Exec(t, "BEGIN;"+insert(events)+test.update+" WHERE id = lastval(); COMMIT")
				f.Settled(t)
			}
			fixture.Await(t, "the relay logs: "+test.log, func() bool {
				write()
				return strings.Contains(r.Log(), test.log)
			})

			write()
			var got []string
			for _, record := range f.Events(t, events) {
				got = append(got, fmt.Sprintf("%s/%s", record.Key, record.Value))
			}
			if want := fmt.Sprintf(test.last, events); !slices.Contains(got, want) {
				t.Errorf("the keys and payloads are %v, want %s among them", got, want)
			}
		})
	}
}
