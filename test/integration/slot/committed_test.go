package slot

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// filledIn returns a transaction that inserts a placeholder and completes it as event n.
func filledIn(n int, savepoint string) string {
	return fmt.Sprintf("BEGIN; %s %s UPDATE outbox SET payload = '%d' WHERE id = lastval(); COMMIT;", insert(0), savepoint, n)
}

func TestAutoPublishesTheCommittedRow(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		savepoint string
		options   []fixture.Option
	}{
		"defaults":  {},
		"savepoint": {savepoint: "SAVEPOINT s;"},
		"delete": {options: []fixture.Option{
			fixture.Set("RELAY_AFTER_PUBLISH", "delete"), fixture.Set("RELAY_DELIVERY", "exactly-once"), fixture.Payload("bytea"),
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := auto(t, c.options...)
			r := streaming(t, f)
			f.DB.Exec(t, strings.Replace(insert(1), "placed", "complete", 1)) // another type proves nothing
			f.Events(t, 1)
			f.DB.Exec(t, filledIn(2, c.savepoint)+insert(3))
			f.DB.Exec(t, filledIn(4, c.savepoint))
			f.Events(t, 4)
			stop(t, f, r)

			f.DB.Exec(t, filledIn(5, c.savepoint))
			r = streaming(t, f)
			f.Settled(t)
			r.Stop(t)

			var got []string
			for _, record := range f.ReadAll(t) {
				if strings.HasSuffix(record.Topic, "placed") {
					got = append(got, string(record.Value))
				}
			}
			if strings.Join(got, " ") != "2 3 4 5" {
				t.Errorf("Kafka has %v, want 2 3 4 5", got)
			}
		})
	}
}

func TestCompleteRowsAreNotReadAgain(t *testing.T) {
	t.Parallel()
	f := auto(t)
	f.DB.Exec(t, "ALTER TABLE outbox ADD note text")
	r := streaming(t, f)
	f.DB.Exec(t, insert(1)+"UPDATE outbox SET note = 'checked'")
	f.Settled(t)
	stop(t, f, r)
	if strings.Contains(r.Log(), "rows after inserting them") {
		t.Error("the update of another column counts as a change of the event")
	}

	f.DB.Exec(t, insert(2))
	f.DB.Exec(t, "UPDATE outbox SET payload = NULL") // must not become a tombstone
	streaming(t, f)
	expect(t, f, "1 2")
}

func TestLaterEditDoesNotReplaceTheEvent(t *testing.T) {
	t.Parallel()
	f := auto(t)
	stop(t, f, streaming(t, f))
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) SELECT 'Order', 'a', 'placed', '1' FROM generate_series(1, 100)")
	f.DB.Exec(t, strings.Replace(insert(1), "placed", "paid", 1)+insert(1)) // the dry runs take the first 100 rows and the last
	f.DB.Exec(t, "UPDATE outbox SET payload = CASE event_type WHEN 'paid' THEN '2' ELSE '{}' END::jsonb")

	r := streaming(t, f)
	for _, record := range f.Events(t, 102) {
		if string(record.Value) != "1" {
			t.Fatalf("topic %s has the payload %s, want 1", record.Topic, record.Value)
		}
	}
	if strings.Contains(r.Log(), "read from the table") {
		t.Error("the relay reads every event from the table")
	}
	r.Await(t, "the application changes rows")
}

func TestStreamContinuesAtTheConnectionLimit(t *testing.T) {
	t.Parallel()
	f := auto(t)
	role := f.UseRelayRole(t)
	streaming(t, f)
	f.DB.Exec(t, "ALTER ROLE "+role+" CONNECTION LIMIT 1")

	f.DB.Exec(t, insert(1)+insert(2))
	expect(t, f, "1 2")
}

func TestStreamOfPartitionsContinuesAtTheConnectionLimit(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.Partitioned())
	role := f.UseRelayRole(t)
	streaming(t, f)
	f.DB.Exec(t, "ALTER ROLE "+role+" CONNECTION LIMIT 1")

	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, published_at) VALUES ('Order', 'a', 'placed', now());"+insert(1))
	expect(t, f, "1")
}

func TestOversizedRowIsNoUpdate(t *testing.T) {
	t.Parallel()
	f := auto(t)
	r := streaming(t, f)
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', 'big', 'placed', to_jsonb(repeat('x', 2000000)))")
	f.DB.Exec(t, insert(1))
	f.Events(t, 1)
	if strings.Contains(r.Log(), "read from the table") {
		t.Error("the relay reads every event from the table")
	}
}
