package slot

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"walrelay/relay"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

func TestPauseIsReportedAsTheCauseOfADroppedSlot(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.On(harness.Fresh(t, harness.NoSync())), fixture.Set("REPLICATION_MAX_RETAINED_WAL", "64MiB"))
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")

	f.Walrelay(t, 0, "pause")
	f.DB.Exec(t, insert(1))
	fill(t, f, 70)
	fixture.Await(t, "the relay falls back", func() bool { return r.Status().Mode == "polling" })

	s := r.Status()
	shown := fmt.Sprint(s.Why, s.ToDo)
	if !strings.Contains(s.Why, "because the relay was paused") || strings.Contains(shown, "Kafka") || strings.Contains(shown, "retains") {
		t.Errorf("want the pause as the cause, and no claim that the slot still retains WAL: %s", shown)
	}

	f.Walrelay(t, 0, "resume")
	expect(t, f, "1")
}

func TestStatusShowsTheWholeOutage(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"wal", "polling"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_MODE", mode))
			r := f.Relay(t).Ready(t)
			awaitMode(t, r, mode)

			f.DB.Exec(t, "ALTER ROLE "+f.Role()+" CONNECTION LIMIT 0")
			f.DB.Exec(t, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '"+f.Role()+"'")

			var first relay.Status
			fixture.Await(t, "the outage is reported", func() bool { first = r.Status(); return first.DownSince != nil })
			fixture.Await(t, "the relay has retried for two seconds", func() bool { return r.Status().Since.Sub(*first.DownSince) > 2*time.Second })

			s := r.Status()
			if s.DownSince == nil || !s.DownSince.Equal(*first.DownSince) || regexp.MustCompile(` for [01]s`).MatchString(s.Reason) {
				t.Errorf("the outage began at %v, but is reported since %v: %s", first.DownSince, s.DownSince, s.Reason)
			}
			if s.Last == nil || s.Last.Over || s.Last.Server != "PostgreSQL" {
				t.Fatalf("the last error is %+v", s.Last)
			}

			f.DB.Exec(t, "ALTER ROLE "+f.Role()+" CONNECTION LIMIT -1")
			fixture.Await(t, "the error is over", func() bool { s = r.Status(); return s.Last.Over })
			if s.DownSince != nil || !s.Ready {
				t.Errorf("the relay is down since %v: %s", s.DownSince, s.Reason)
			}
		})
	}
}
