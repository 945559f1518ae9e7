package delivery

import (
	"strings"
	"testing"

	"walrelay/internal/localdev"
	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

const terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'walrelay' AND datname = current_database()"

// The relay survives terminated backends and server restarts.
func TestPostgresFaults(t *testing.T) {
	t.Parallel()
	s := harness.Fresh(t)
	f := polling(t, fixture.On(s), fixture.Notify())
	r := f.Relay(t).Ready(t)
	load := f.StartLoad(t, oracle.Load{Rows: 3})

	// The consumer can lag, so new records do not prove that the relay has reconnected.
	sessions := 0
	nextSession := func() {
		sessions++
		fixture.Await(t, "the relay polls again", func() bool { return strings.Count(r.Log(), "msg=polling ") >= sessions })
		f.More(t, 200)
	}

	for range 3 {
		nextSession()
		f.DB.Exec(t, terminate)
	}

	for _, mode := range []localdev.Mode{localdev.Fast, localdev.Immediate} {
		nextSession()
		if err := s.Control().Restart(t.Context(), mode); err != nil {
			t.Fatal(err)
		}
	}

	nextSession()
	committed := load.Stop()
	f.Settled(t)
	r.Stop(t)
	v := f.Verify(t, committed)
	if r.Reconnects(t) < 5 {
		t.Errorf("%d reconnects, want 5", r.Reconnects(t))
	}
	t.Logf("written %d, lost %d, duplicates %d", len(committed), len(v.Lost), v.Duplicates)
}

// During a Kafka outage the relay pings PostgreSQL to keep its session and advisory lock, and reads
// no further batch.
func TestKafkaOutage(t *testing.T) {
	t.Parallel()
	f := polling(t, fixture.Set("POLLING_BATCH_ROWS", "100"))
	kafka := harness.NewProxy(t)
	r := f.Relay(t, f.KafkaThrough(kafka)).Ready(t)
	w := f.Writer(t)
	fixture.Commit(t, w, fixture.Order("1"))
	f.Settled(t)

	pid := f.DB.Text(t, leaderPID)
	kafka.Pause()
	for range 30 {
		fixture.Commit(t, w, fixture.Order("1"), fixture.Order("2"), fixture.Order("3"), fixture.Order("4"), fixture.Order("5"),
			fixture.Order("6"), fixture.Order("7"), fixture.Order("8"), fixture.Order("9"), fixture.Order("10"))
	}
	fixture.Await(t, "a batch is in flight", func() bool { return r.Status().InFlight > 0 })
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "t",
		"SELECT bool_and(query ~ 'walrelay:ping' AND state = 'idle') FROM pg_stat_activity WHERE pid = ("+leaderPID+")")
	if n := r.Status().InFlight; n > 100 {
		t.Errorf("%d rows are in flight; a batch has 100", n)
	}

	kafka.Resume()
	f.Settled(t)
	if now := f.DB.Text(t, leaderPID); now != pid {
		t.Errorf("the lock went from backend %s to %s", pid, now)
	}

	r.Stop(t)
	if v := f.Verify(t, w.Committed()); v.Duplicates > 0 {
		t.Errorf("%d events were published twice", v.Duplicates)
	}
}

// leaderPID selects the backend that holds the advisory lock.
const leaderPID = "SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND database = (SELECT oid FROM pg_database WHERE datname = current_database())"

// Only one relay reads at a time, in any mode. The standby takes over if the leader is killed or
// outlives its lease while suspended, and the former leader produces nothing more.
func TestTakeover(t *testing.T) {
	t.Parallel()
	for _, first := range []string{"wal", "polling", "paused"} {
		t.Run(first, func(t *testing.T) {
			t.Parallel()
			f := polling(t)
			if first == "wal" {
				f.Setenv("RELAY_MODE", "wal")
			}

			active := f.Binary(t).Ready(t)
			load := f.StartLoad(t, oracle.Load{})
			f.Setenv("RELAY_MODE", "polling")
			standby := f.Relay(t)
			standby.Await(t, "standby: another relay holds the lock")

			standby.Ready(t)
			f.Events(t, 200)
			tries := make(map[string]bool)

			// The standby tries the lock once a second. One attempt can show two query_start values, for
			// Parse and Execute, so five values prove three attempts.
			fixture.Await(t, "the standby has tried the lock three times", func() bool {
				try := f.DB.Text(t, "SELECT coalesce(round(extract(epoch FROM max(query_start)))::text, '') FROM pg_stat_activity "+
					"WHERE query ~ 'try_advisory_lock' AND datname = current_database() AND pid <> pg_backend_pid()")
				if try != "" {
					tries[try] = true
				}
				return len(tries) >= 5 || standby.Metric(t, "walrelay_rows_received_total") > 0
			})
			if n := standby.Metric(t, "walrelay_rows_received_total"); n != 0 {
				t.Errorf("the standby read %v rows while the leader was running", n)
			}
			if first == "paused" {
				active.Pause(t)
			} else {
				active.Kill(t)
			}
			standby.Await(t, "msg=polling")
			if first == "paused" {
				active.Continue(t)
				fixture.Await(t, "the one that woke has noticed", func() bool { return strings.Contains(active.Log(), "session ended") })
				f.More(t, 200)
				active.Stop(t)
			}

			committed := load.Stop()
			f.Settled(t)
			standby.Stop(t)
			v := f.Verify(t, committed)
			t.Logf("written %d, lost %d, duplicates %d", len(committed), len(v.Lost), v.Duplicates)
		})
	}
}
