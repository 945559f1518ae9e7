package delivery

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// With the trigger a commit wakes the relay: the interval, a minute here, is never waited for.
func TestNotifyWakes(t *testing.T) {
	t.Parallel()
	f := polling(t, fixture.Notify(), fixture.Set("POLLING_INTERVAL", "1m"), fixture.Set("POLLING_NOTIFY", "on"))
	w := f.Writer(t)
	r := f.Relay(t).Ready(t)

	// The poll at the start may find the first row without a notification.
	fixture.Commit(t, w, fixture.Order("1"))
	f.Settled(t)

	for i := range 20 {
		before := r.Metric(t, "walrelay_notifications_total")
		fixture.Commit(t, w, fixture.Order("1"))
		f.Events(t, i+2)
		f.Settled(t)
		fixture.Await(t, "a poll was due to a notification", func() bool { return r.Metric(t, "walrelay_notifications_total") > before })
	}

	if st := r.Status(); !st.Notified || st.Interval != "1m0s" {
		t.Errorf("status %+v", st.Poll)
	}

	// Commits made while a batch is in flight also wake it.
	for range 200 {
		fixture.Commit(t, w, fixture.Order("1"))
	}
	f.Settled(t)
	r.Stop(t)
	if v := f.Verify(t, w.Committed()); v.Duplicates > 0 {
		t.Errorf("%d events were published twice", v.Duplicates)
	}
}

// While too many published rows are locked, the relay does not poll. A notification must then wake it only once.
func TestNotificationWhileReadingHasStopped(t *testing.T) {
	t.Parallel()
	const (
		limit  = 16_384 // unsettledLimit of package polling
		insert = "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) SELECT 'Order', n, 'created' FROM generate_series(1, %d) n"
	)

	f := polling(t, fixture.Notify(), fixture.Set("POLLING_NOTIFY", "on"), fixture.Set("RELAY_EXISTING_ROWS", "publish"))
	f.DB.Exec(t, fmt.Sprintf(insert, limit))
	locker := f.DB.Connect(t)
	if _, err := locker.Exec(t.Context(), "BEGIN; SELECT FROM outbox FOR UPDATE"); err != nil {
		t.Fatal(err)
	}

	r := f.Relay(t)
	fixture.Await(t, "all published rows wait for their locks", func() bool { return r.Status().Unsettled >= limit })
	before := r.Metric(t, "walrelay_notifications_total")
	sent := 0.0
	fixture.Await(t, "a notification has woken the relay", func() bool {
		f.DB.Exec(t, fmt.Sprintf(insert, 1))
		sent++
		return r.Metric(t, "walrelay_notifications_total") > before
	})

	if _, err := locker.Exec(t.Context(), "COMMIT"); err != nil {
		t.Fatal(err)
	}
	f.Settled(t)
	if n := r.Metric(t, "walrelay_notifications_total") - before; n > sent {
		t.Errorf("%v notifications woke the relay %v times", sent, n)
	}
}

// Without the trigger, the relay polls and suggests it once. With POLLING_NOTIFY=on it refuses to
// start.
func TestNoTrigger(t *testing.T) {
	t.Parallel()
	f := polling(t)
	w := f.Writer(t)
	r := f.Relay(t).Ready(t)
	fixture.Commit(t, w, fixture.Order("1"))
	f.Settled(t)

	f.DB.Exec(t, "SELECT pg_terminate_backend(l.pid) FROM pg_locks l WHERE locktype = 'advisory' "+
		"AND database = (SELECT oid FROM pg_database WHERE datname = current_database())")
	fixture.Commit(t, w, fixture.Order("1"))
	f.Settled(t)
	if n := strings.Count(r.Log(), "walrelay migrate up --notify"); n != 1 {
		t.Errorf("the fix was logged %d times in two sessions, want 1", n)
	}
	if st := r.Status(); st.Notified || r.Metric(t, "walrelay_polling_deaf") != 1 {
		t.Errorf("status %+v", st.Poll)
	}
	r.Stop(t)

	f.Setenv("POLLING_NOTIFY", "on")
	if err := f.Relay(t).Wait(t); err == nil || !strings.Contains(err.Error(), "walrelay migrate up --notify") {
		t.Errorf("the relay exited with %v", err)
	}

	f.Setenv("POLLING_NOTIFY", "off")
	r = f.Relay(t).Ready(t)
	fixture.Commit(t, w, fixture.Order("1"))
	f.Settled(t)
	r.Stop(t)
	if strings.Contains(r.Log(), "--notify") {
		t.Error("the trigger was suggested despite POLLING_NOTIFY=off")
	}
}

// An idle relay runs exactly one query per interval.
func TestIdlePollingQueryRate(t *testing.T) {
	t.Parallel()
	s := harness.Fresh(t, harness.NoSync(), harness.Setting("log_statement", "all"), harness.Setting("log_line_prefix", "%n %a|"))
	for _, notify := range []string{"off", "on"} {
		f := polling(t, fixture.On(s), fixture.Notify(), fixture.Set("POLLING_INTERVAL", "700ms"), fixture.Set("POLLING_NOTIFY", notify))
		r := f.Relay(t).Ready(t)
		f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) VALUES ('Order', '1', 'created')")
		f.Settled(t)
		// The relay records once, shortly afterwards, that it has published its first event.
		f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1", "SELECT count(*) FROM walrelay_state WHERE snapshot IS NULL AND shard = "+staterow.Trial)

		busy := len(s.Statements(t, "walrelay"))
		var idle []harness.Statement
		fixture.Await(t, "six statements were logged", func() bool {
			idle = slices.DeleteFunc(s.Statements(t, "walrelay")[busy:], func(s harness.Statement) bool {
				// Ignore the maintenance queries, which run once an hour on a separate connection.
				return strings.Contains(s.Text, "walrelay:layout") || strings.Contains(s.Text, "walrelay:settings")
			})
			return len(idle) >= 6
		})

		r.Stop(t)
		for _, s := range idle[1:6] {
			if !strings.Contains(s.Text, "walrelay:poll") {
				t.Errorf("an idle relay ran %q", s.Text)
			}
		}

		// Allow one interval of slack for a late first tick.
		if took := idle[5].At - idle[0].At; took < 4*0.69 {
			t.Errorf("notify %s: six queries within %.2f s", notify, took)
		}
	}
}
