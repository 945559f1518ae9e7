package platforms

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"walrelay/internal/localdev"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

func TestDoctorFindsTheSlotOnAFormerPrimary(t *testing.T) {
	t.Parallel()
	p := newPair(t, 0, nil, nil)
	p.Setenv("REPLICATION_MAX_RETAINED_WAL", "64MiB")
	p.Relay(t).Ready(t).Stop(t)
	if got := finding(t, p.Fixture, "other hosts"); got.Status != "ok" {
		t.Errorf("before the failover: %+v", got)
	}

	p.DB.Exec(t, strings.Repeat("SELECT pg_logical_emit_message(false, 'other', ''), pg_switch_wal();", 5))
	p.fail(t)
	if got := finding(t, p.Fixture, "other hosts"); got.Status != "skip" {
		t.Errorf("while the former primary is down: %+v", got)
	}

	former := p.primary.Control()
	if err := os.WriteFile(filepath.Join(former.Dir(), "data", "standby.signal"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	if err := former.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	defer func() { // the cleanup cannot drop a database on a standby
		if err := former.Stop(t.Context(), localdev.Fast); err != nil {
			t.Error(err)
		}
	}()

	there := &harness.Database{Server: p.primary, Name: "postgres"}
	there.Eventually(fixture.Within(t, fixture.Limit), t, "t",
		"SELECT pg_last_wal_replay_lsn() - confirmed_flush_lsn >= 64 * 2 ^ 20 FROM pg_replication_slots WHERE slot_type = 'logical'")

	got := finding(t, p.Fixture, "other hosts")
	if got.Status != "warn" || !strings.HasPrefix(got.Text, fmt.Sprint("127.0.0.1:", former.Port())) {
		t.Fatalf("after its return as a standby: %+v", got)
	}

	_, statement, _ := strings.Cut(got.Fix[0].Text, "run there: ")
	there.Exec(t, statement)
	if got := finding(t, p.Fixture, "other hosts"); got.Status != "ok" {
		t.Errorf("after the fix: %+v", got)
	}
}
