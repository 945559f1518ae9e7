package slot

import (
	"fmt"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"walrelay/test/integration/fixture"
)

// outlastBacklogAge takes longer than an event may wait for the relay without being part of a backlog.
const outlastBacklogAge = "SELECT pg_sleep(2.2)"

// A large transaction delays its own events like a walsender that is suspended.
func TestSlowDecodingIsNoBacklog(t *testing.T) {
	t.Parallel()
	f, _ := completeTable(t)
	walsender, err := strconv.Atoi(f.DB.Text(t, "SELECT active_pid FROM pg_replication_slots WHERE database = current_database()"))
	if err != nil {
		t.Fatal(err)
	}

	if err := syscall.Kill(walsender, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	resume := func() { _ = syscall.Kill(walsender, syscall.SIGCONT) } // the events show a failure
	defer resume()

	f.DB.Exec(t, strings.Replace(filledIn(2, "SAVEPOINT s;"), "placed", "summary", 1))
	f.DB.Exec(t, outlastBacklogAge)
	resume()
	expect(t, f, "1 2")
}

func TestEventsThatWaitForTheRelayAreABacklog(t *testing.T) {
	t.Parallel()
	f, r := completeTable(t)
	stop(t, f, r)
	b := f.Binary(t).Ready(t)
	fixture.Await(t, "the relay streams", func() bool { return b.Status(t).Phase == "streaming" })
	f.Settled(t)

	b.Pause(t)
	f.DB.Exec(t, insert(2))
	f.DB.Exec(t, editPending(`'{"redacted": true}'`))
	f.DB.Exec(t, outlastBacklogAge)
	b.Continue(t)
	expect(t, f, "1 2")
}

const insertTombstone = "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) VALUES ('Order', 'a', 'placed');"

// payloads returns those of n events, with NULL for a tombstone.
func payloads(t *testing.T, f *fixture.Fixture, n int) string {
	t.Helper()
	var all []string
	for _, record := range f.Events(t, n) {
		if record.Value == nil {
			all = append(all, "NULL")
		} else {
			all = append(all, string(record.Value))
		}
	}
	return strings.Join(all, " ")
}

func TestNullDraftOfACompleteType(t *testing.T) {
	t.Parallel()
	f, _ := completeTable(t)
	f.DB.Exec(t, insertTombstone+insertTombstone) // real ones do not end the comparisons
	f.DB.Exec(t, "BEGIN;"+insertTombstone+"UPDATE outbox SET payload = '4' WHERE id = lastval(); COMMIT")
	if got, want := payloads(t, f, 4), "1 NULL NULL 4"; got != want {
		t.Errorf("Kafka has %s, want %s", got, want)
	}
}

func TestLaterEditDoesNotReplaceATombstone(t *testing.T) {
	t.Parallel()
	f, r := completeTable(t)
	stop(t, f, r)
	f.DB.Exec(t, insert(2)+insertTombstone)
	f.DB.Exec(t, editPending("coalesce(payload, '3')"))

	streaming(t, f)
	if got, want := payloads(t, f, 3), "1 2 NULL"; got != want {
		t.Errorf("Kafka has %s, want %s", got, want)
	}
}

func TestNullDraftWaitsForALock(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.Partitioned())
	f.DB.Exec(t, "CREATE TABLE outbox_old PARTITION OF outbox FOR VALUES FROM ('2020-01-01') TO ('2020-01-02')")
	r := streaming(t, f)
	f.DB.Exec(t, insert(1))
	f.Settled(t)

	// The lock on the draft's partition is granted when the draft commits.
	writer, admin := f.DB.Connect(t), f.DB.Connect(t)
	_, err := writer.Exec(t.Context(), "BEGIN; INSERT INTO outbox (aggregate_type, aggregate_id, event_type, created_at) "+
		"VALUES ('Order', 'a', 'placed', '2020-01-01 12:00'); UPDATE outbox SET payload = '2' WHERE id = lastval()")
	if err != nil {
		t.Fatal(err)
	}

	locked := make(chan error, 1)
	go func() {
		_, err := admin.Exec(t.Context(), "BEGIN; LOCK TABLE outbox_old")
		locked <- err
	}()
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1",
		"SELECT count(*) FROM pg_locks WHERE relation = 'outbox_old'::regclass AND mode = 'AccessExclusiveLock'")
	if _, err := writer.Exec(t.Context(), "COMMIT"); err != nil {
		t.Fatal(err)
	}
	if err := <-locked; err != nil {
		t.Fatal(err)
	}

	r.Await(t, "another transaction has locked the table or one of its partitions")
	if _, err := admin.Exec(t.Context(), "COMMIT"); err != nil {
		t.Fatal(err)
	}
	expect(t, f, "1 2")
}

func TestTombstonesAreReadInBatches(t *testing.T) {
	t.Parallel()
	s := loggingServer(t)
	f, _ := completeTable(t, fixture.On(s))
	before := queries(t, s)
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) SELECT 'Order', n, 'placed' FROM generate_series(1, 1000) n")
	f.Settled(t)
	if n := queries(t, s) - before; n > 20 {
		t.Errorf("1000 tombstones took %d queries", n)
	}
}

func TestTextIDs(t *testing.T) {
	t.Parallel()
	write := func(id string, payload int) string {
		return fmt.Sprintf("INSERT INTO outbox (id, aggregate_type, aggregate_id, event_type, payload) VALUES ('%s', 'Order', 'a', 'placed', '%d');", id, payload)
	}

	for name, c := range map[string]struct {
		transactions []string
		want         string
	}{
		"filled in inside a savepoint": {[]string{"SAVEPOINT s;" + write("x", 0) + "UPDATE outbox SET payload = '1'"}, "1"},
		"a later row has the same id":  {[]string{write("x", 1), "DELETE FROM outbox;" + write("x", 2)}, "1 2"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := auto(t, fixture.Bare(), fixture.Superuser(), fixture.Set("OUTBOX_COLUMN_EVENT_ID", "id"))
			f.DB.Exec(t, "CREATE TABLE outbox (id text PRIMARY KEY, aggregate_type text, aggregate_id text, event_type text, payload jsonb, "+
				"created_at timestamptz NOT NULL DEFAULT now(), published_at timestamptz)")
			f.Walrelay(t, 0, "migrate", "up")
			stop(t, f, streaming(t, f))
			for _, transaction := range c.transactions {
				f.DB.Exec(t, "BEGIN;"+transaction+"; COMMIT")
			}

			streaming(t, f)
			f.Settled(t)
			f.Confirmed(t)

			var got []string
			for _, record := range f.ReadAll(t) {
				got = append(got, string(record.Value))
			}
			if strings.Join(got, " ") != c.want {
				t.Errorf("Kafka has %v, want %s", got, c.want)
			}
		})
	}
}
