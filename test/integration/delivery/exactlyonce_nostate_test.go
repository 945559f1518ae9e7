package delivery

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// A crash moves the slot back to where PostgreSQL last saved it. Without walrelay_state, a new process finds
// its position in the WAL.
func TestCrashWithoutStateTable(t *testing.T) {
	t.Parallel()
	majors, err := harness.Majors(context.Background())
	if err != nil {
		t.Fatal(err)
	}

	for _, major := range majors {
		t.Run(fmt.Sprint(major), func(t *testing.T) {
			t.Parallel()
			server := harness.Fresh(t, harness.Major(major))
			f := newFixture(t, "wal", fixture.On(server), fixture.Set("RELAY_AFTER_PUBLISH", "delete"))
			f.DB.Exec(t, "REVOKE ALL ON walrelay_state FROM "+f.UseRelayRole(t))
			first := f.Relay(t).Ready(t)

			w := f.Writer(t)
			for range 5 {
				fixture.Commit(t, w, fixture.Order("1"))
				f.Confirmed(t)
			}

			first.Stop(t)
			const confirmed = "SELECT confirmed_flush_lsn::text FROM pg_replication_slots"
			before := f.DB.Text(t, confirmed)
			if err := server.Control().Kill(); err != nil {
				t.Fatal(err)
			}
			if err := server.Control().Start(t.Context()); err != nil {
				t.Fatal(err)
			}

			t.Logf("the slot has moved from %s to %s", before, f.DB.Text(t, confirmed))
			second := f.Relay(t).Ready(t)
			after := f.Writer(t)
			fixture.Commit(t, after, fixture.Order("1"))
			f.Confirmed(t)
			second.Stop(t)
			verify(t, f, append(w.Committed(), after.Committed()...))
			if strings.Contains(second.Log(), "may be published again") {
				t.Errorf("the relay did not find its position:\n%s", second.Log())
			}
		})
	}
}
