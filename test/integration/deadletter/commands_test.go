package deadletter

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"walrelay/migrations"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// written returns the sum of the topic's end offsets.
func written(t *testing.T, f *fixture.Fixture, topic string) (n int64) {
	t.Helper()
	ends, err := kadm.NewClient(f.Kafka.Client(t)).ListEndOffsets(t.Context(), topic)
	if err != nil {
		t.Fatal(err)
	}
	ends.Each(func(o kadm.ListedOffset) { n += max(o.Offset, 0) })
	return n
}

// The dead-letter commands work with the least-privilege role.
func TestCommands(t *testing.T) {
	each(t, func(t *testing.T, f *fixture.Fixture) {
		cfg := f.Config(t)
		role := f.DB.Name
		sql, err := migrations.Role(migrations.Options{Table: f.Table, Columns: cfg.Outbox.Columns, Publication: cfg.Replication.Publication}, role, "mark")
		if err != nil {
			t.Fatal(err)
		}

		f.DB.Exec(t, sql)
		t.Cleanup(func() { f.DB.DropRole(t, role) })
		f.Setenv("DATABASE_URL", strings.Replace(f.DB.URL(), "postgres://postgres", "postgres://"+role, 1))
		w := f.Writer(t)
		r := f.Relay(t).Ready(t)
		fixture.Contains(t, f.Walrelay(t, 0, "dead-letter", "list"), "dead-letter table is empty")

		commit(t, w, poison("a"), event("a"), poison("b"), event("a"), event("c"))
		awaitDeadLetters(t, f, "a poison", "a behind", "b poison", "a behind")
		events := w.Committed()
		a := events[0].EventID.String()
		blocked := events[1].EventID.String()
		b := events[2].EventID.String()

		fixture.Contains(t, f.Walrelay(t, 0, "dead-letter", "list"), a, blocked, b, "unroutable", "4 rows of 2 keys")
		fixture.Contains(t, f.Walrelay(t, 0, "dead-letter", "show", a), "blocks         2 rows", "payload", "dead-letter retry --event-id "+a)
		fixture.Contains(t, f.Walrelay(t, 1, "dead-letter", "retry", "--event-id", blocked), "blocked by "+a)
		fixture.Contains(t, f.Walrelay(t, 1, "dead-letter", "retry", "--key", "a"), "still cannot be published", "blocked by "+a, "still dead-lettered: 3 of 3 rows")
		awaitDeadLetters(t, f, "a poison", "a behind", "b poison", "a behind")

		fixture.Contains(t, fmt.Sprint(f.Doctor(t)), "dead letters warn 4 events wait")

		for line := range strings.Lines(f.Walrelay(t, 0, "dead-letter", "show", a)) {
			if strings.HasPrefix(strings.TrimSpace(line), "update ") {
				f.DB.Exec(t, line)
			}
		}
		fixture.Contains(t, f.Walrelay(t, 0, "dead-letter", "retry", "--event-id", a), "published  "+a, "3 rows published, including 2 that had been blocked")
		awaitDeadLetters(t, f, "b poison")
		fixture.Contains(t, f.Walrelay(t, 2, "dead-letter", "discard", "--key", "b"), "--yes")
		fixture.Contains(t, f.Walrelay(t, 0, "dead-letter", "discard", "--key", "b", "--yes"), "discarded  "+b)
		awaitDeadLetters(t, f)

		// Delete the retried and discarded dead letters, as the relay's cleanup does after a day.
		f.DB.Exec(t, "DELETE FROM outbox_dead_letter WHERE letter_done_at IS NOT NULL")
		if got := f.DB.Text(t, "SELECT string_agg(aggregate_id, ' ') FROM outbox WHERE published_at < created_at"); got != "b" {
			t.Errorf("%q are marked as events that Kafka never had, want b", got)
		}
		if replay := strings.Fields(f.Walrelay(t, 0, "replay", "--all", "--dry-run")); !strings.Contains(strings.Join(replay, " "), "4 in all") {
			t.Errorf("replay counts the discarded row: %q", replay)
		}

		r.Stop(t)
		if v := f.Verify(t, without(events, 2)); v.Duplicates > 0 {
			t.Errorf("%d events were published twice", v.Duplicates)
		}
		f.Walrelay(t, 0, "replay", "--event-id", a) // the printed statements have corrected the outbox row too
	})
}

// The relay checks for deleted dead letters once a minute.
func TestDeletedDeadLetterUnblocksItsKey(t *testing.T) {
	t.Parallel()
	atLeastOnce(t, func(t *testing.T, f *fixture.Fixture) {
		w := f.Writer(t)
		r := f.Relay(t).Ready(t)
		commit(t, w, event("a"), poison("a"), event("a"))
		awaitDeadLetters(t, f, "a poison", "a behind") // a poll defers these while the first event is in flight, so b could overtake them

		commit(t, w, poison("b"), event("b"))
		awaitDeadLetters(t, f, "a poison", "a behind", "b poison", "b behind")
		f.DB.Exec(t, "DELETE FROM outbox_dead_letter WHERE letter_key = 'a' AND letter_reason = 'poison'")
		commit(t, w, event("a"))
		f.DB.Eventually(fixture.Within(t, time.Minute+fixture.Limit), t, "b b",
			"SELECT string_agg(letter_key, ' ') FROM outbox_dead_letter WHERE letter_done_at IS NULL")

		commit(t, w, event("a"))
		f.Settled(t)
		r.Stop(t)
		if v := f.Verify(t, without(w.Committed(), 1, 3, 4)); v.Duplicates > 0 {
			t.Errorf("%d events were published twice", v.Duplicates)
		}
	})
}

func TestPauseDoesNotCountKeptRows(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_AFTER_PUBLISH", "keep"))
	f.Relay(t).Ready(t)
	commit(t, f.Writer(t), event("a"))
	f.Events(t, 1)
	f.Walrelay(t, 0, "pause")
	fixture.Contains(t, f.Walrelay(t, 0, "pause", "--status"), "unknown")
}

// Once pause returns, the paused topic receives nothing while others continue. After resume, all
// events arrive in order.
func TestPauseAndResume(t *testing.T) {
	each(t, func(t *testing.T, f *fixture.Fixture) {
		r := f.Relay(t).Ready(t)
		load := f.StartLoad(t, oracle.Load{Writers: 2})
		w := f.Writer(t)
		f.Events(t, 100)
		topic := f.Events(t, 1)[0].Topic

		f.Walrelay(t, 0, "pause", "--topic", topic)
		before := written(t, f, topic)
		commit(t, w, event("other"))
		f.DB.Eventually(fixture.Within(t, fixture.Limit), t,
			"t", "SELECT count(*) > 200 FROM outbox_dead_letter WHERE letter_reason = 'paused' AND letter_done_at IS NULL")
		f.DB.Eventually(fixture.Within(t, fixture.Limit), t,
			"t", "SELECT published_at IS NOT NULL FROM outbox WHERE event_id = '"+w.Committed()[0].EventID.String()+"'")
		if n := written(t, f, topic) - before; n > 0 {
			t.Errorf("%d records went to the paused topic", n)
		}
		fixture.Contains(t, f.Walrelay(t, 0, "pause", "--status"), topic)
		fixture.Contains(t, f.Walrelay(t, 0, "resume", "--topic", topic), "0 left")

		f.Walrelay(t, 0, "pause")
		before = written(t, f, topic)
		f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "t", "SELECT count(*) > 200 FROM outbox WHERE published_at IS NULL")
		if n := written(t, f, topic) - before; n > 0 {
			t.Errorf("%d records were written by a relay that is paused", n)
		}
		if err := r.Relay.Ready(); err != nil || r.Status().Phase != "paused" {
			t.Errorf("the relay is %s, %v", r.Status().Phase, err)
		}
		fixture.Contains(t, f.Walrelay(t, 0, "resume"), "resumed")

		committed := append(load.Stop(), w.Committed()...)
		f.Settled(t)
		awaitDeadLetters(t, f)
		r.Stop(t)
		if v := f.Verify(t, committed); v.Duplicates > 0 {
			t.Errorf("%d events were published twice", v.Duplicates)
		}
	})
}

// Requests made while no relay runs are executed by the next one, even on its first start.
func TestRequestsWithoutLeader(t *testing.T) {
	atLeastOnce(t, func(t *testing.T, f *fixture.Fixture) {
		fixture.Contains(t, f.Walrelay(t, 0, "pause"), "No relay publishes this table now")
		w := f.Writer(t)
		commit(t, w, event("a"), poison("a"), event("a"))
		r := f.Relay(t)
		r.Await(t, "paused: nothing is published")
		f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "3", "SELECT count(*) FROM outbox WHERE published_at IS NULL")

		f.Walrelay(t, 0, "resume")
		awaitDeadLetters(t, f, "a poison", "a behind")
		r.Stop(t)

		f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL")
		fixture.Contains(t, f.Walrelay(t, 1, "dead-letter", "retry"), "the next walrelay run applies the request")
		r = f.Relay(t)
		awaitDeadLetters(t, f)
		r.Ready(t).Stop(t)
		if v := f.Verify(t, w.Committed()); v.Duplicates > 0 {
			t.Errorf("%d events were published twice", v.Duplicates)
		}
	})
}

// With RELAY_ON_POISON=halt, pausing a topic is refused. If one is already paused, the relay halts
// at its first row and prints the resume command.
func TestPauseWithHaltPolicy(t *testing.T) {
	each(t, func(t *testing.T, f *fixture.Fixture) {
		topic := f.Service + ".order.created"
		fixture.Contains(t, f.Walrelay(t, 0, "pause", "--topic", topic, "--wait", "0s"), "within seconds")
		f.Setenv("RELAY_ON_POISON", "halt")
		fixture.Contains(t, f.Walrelay(t, 2, "pause", "--topic", topic), "RELAY_ON_POISON=halt")

		commit(t, f.Writer(t), event("a"))
		if err := f.Relay(t).Wait(t); err == nil || !strings.Contains(err.Error(), "walrelay resume --topic "+topic) {
			t.Errorf("the relay exited with %v", err)
		}
		f.Walrelay(t, 0, "resume", "--topic", topic, "--wait", "0s")
		r := f.Relay(t).Ready(t)
		f.Settled(t)
		r.Stop(t)
	})
}
