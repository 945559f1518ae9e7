package delivery

import (
	"flag"
	"strings"
	"testing"

	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

var kills = flag.Int("kills", 5, "how often the tests of crashes kill the relay")

// Restarts under load lose and reorder nothing. Only a crash in at-least-once may cause duplicates.
func TestRestartsUnderLoad(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		signal, mode, delivery, after string
	}{
		{"SIGKILL", "wal", "at-least-once", "mark"},
		{"SIGKILL", "wal", "exactly-once", "mark"},
		{"SIGKILL", "polling", "at-least-once", "mark"},
		{"SIGKILL", "polling", "at-least-once", "delete"},
		{"SIGKILL", "polling", "exactly-once", "mark"},
		{"SIGTERM", "wal", "at-least-once", "mark"},
		{"SIGTERM", "polling", "at-least-once", "mark"},
	} {
		t.Run(strings.Join([]string{c.signal, c.mode, c.delivery, c.after}, " "), func(t *testing.T) {
			t.Parallel()
			opts := []fixture.Option{fixture.Set("RELAY_MODE", c.mode), fixture.Set("RELAY_DELIVERY", c.delivery), fixture.Set("RELAY_AFTER_PUBLISH", c.after)}
			if c.mode == "polling" {
				opts = append(opts, fixture.Notify(), fixture.Set("POLLING_INTERVAL", "50ms"), fixture.Set("POLLING_BATCH_ROWS", "50"))
			}

			f := fixture.New(t, opts...)
			b := f.Binary(t).Ready(t)
			load := f.StartLoad(t, oracle.Load{Rows: 3, Backlog: 600}) // the rows of one second

			for range *kills {
				f.More(t, 200)
				if c.signal == "SIGKILL" {
					b.Kill(t)
				} else {
					b.Ready(t).Stop(t)
				}
				if strings.Contains(b.Log(), "WAL gap") {
					t.Error("a restart was reported as a gap")
				}
				b = f.Binary(t)
			}

			b.Ready(t)
			committed := load.Stop()
			f.Settled(t)
			b.Stop(t)
			if v := f.Verify(t, committed); v.Duplicates > 0 && (c.signal == "SIGTERM" || c.delivery == "exactly-once") {
				t.Errorf("%d events were published twice", v.Duplicates)
			}
		})
	}
}

// A brief SIGSTOP causes no duplicates.
func TestSuspendedRelay(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	b := f.Binary(t).Ready(t)
	load := f.StartLoad(t, oracle.Load{})
	f.Events(t, 100)

	b.Pause(t)
	// Stay suspended until the server has had no feedback for three seconds.
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "t",
		"SELECT reply_time < clock_timestamp() - interval '3 s' FROM pg_stat_replication r "+
			"JOIN pg_replication_slots s ON s.active_pid = r.pid WHERE s.slot_name = '"+f.Slot+"'")

	b.Continue(t)
	committed := load.Stop()
	f.Settled(t)
	b.Stop(t)
	if v := f.Verify(t, committed); v.Duplicates > 0 {
		t.Errorf("%d events were published twice", v.Duplicates)
	}
}

// The standby waits for the advisory lock and takes over when the leader is killed.
func TestStandbyTakesOver(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	leader := f.Binary(t).Ready(t)
	load := f.StartLoad(t, oracle.Load{})
	standby := f.Relay(t)
	standby.Await(t, "standby: another relay holds the lock")

	standby.Ready(t) // a standby reports ready
	f.Events(t, 200)
	if n := standby.Metric(t, "walrelay_rows_received_total"); n != 0 {
		t.Errorf("the standby read %v rows while the leader was running", n)
	}

	leader.Kill(t)
	standby.Await(t, "streaming")
	committed := load.Stop()
	f.Settled(t)
	standby.Stop(t)
	v := f.Verify(t, committed)
	t.Logf("written %d, lost %d, duplicates %d", len(committed), len(v.Lost), v.Duplicates)
}
