package delivery

import (
	"strings"
	"testing"
	"time"

	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// The slot is dropped under load, and the relay is killed at various points of the switch to
// polling and back.
func TestKillNineBetweenTheModes(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "auto", fixture.Set("REPLICATION_RETRY_INTERVAL", "1s"))
	b := f.Binary(t).Ready(t)
	load := f.StartLoad(t, oracle.Load{Rows: 3})
	const streams = `"msg":"streaming"`
	changes := 0
	for n := range *kills {
		// Let every third relay reach streaming, then drop its slot to start another mode switch.
		if f.More(t, 100); n%3 == 2 {
			fixture.Await(t, "the relay follows the WAL", func() bool { return strings.Contains(b.Log(), streams) })
			f.DB.Exec(t, "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE slot_name = '"+f.Slot+"' AND active")
			f.DB.Exec(t, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '"+f.Slot+"' AND NOT active")
		}
		time.Sleep(time.Duration(n%20) * 70 * time.Millisecond) // vary the point of the crash
		changes += strings.Count(b.Log(), "handover complete")
		b.Kill(t)
		b = f.Binary(t)
	}

	b.Ready(t)
	committed := load.Stop()
	f.Settled(t)
	b.Stop(t)
	verify(t, f, committed)

	t.Logf("kills %d, changes to the WAL %d", *kills, changes)
	if changes == 0 {
		t.Error("the relay has never come back to the WAL")
	}
}

// The leader is suspended until the standby takes over. When it resumes, it must not commit its
// buffered events.
func TestResumedFormerLeaderCommitsNothing(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "wal")
	leader := f.Binary(t).Ready(t)
	standby := f.Binary(t).Ready(t)
	load := f.StartLoad(t, oracle.Load{Rows: 3})

	for range 3 {
		f.More(t, 200)
		leader.Pause(t)
		f.More(t, 200) // published by the new leader
		leader.Continue(t)
		leader, standby = standby, leader
	}

	committed := load.Stop()
	f.Settled(t)
	leader.Stop(t)
	standby.Ready(t).Stop(t)
	verify(t, f, committed)
}

// The relay is repeatedly killed and restarted in a different mode.
func TestRestartInAnotherMode(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "auto", fixture.Set("REPLICATION_RETRY_INTERVAL", "1s"))
	b := f.Binary(t).Ready(t)
	load := f.StartLoad(t, oracle.Load{Rows: 3})

	for n := range *kills {
		f.More(t, 200)
		b.Kill(t)
		f.Setenv("RELAY_MODE", []string{"polling", "auto", "wal"}[n%3])
		b = f.Binary(t)
	}

	f.Setenv("RELAY_MODE", "auto")
	b.Ready(t)
	committed := load.Stop()
	f.Settled(t)
	b.Stop(t)
	verify(t, f, committed)
}
