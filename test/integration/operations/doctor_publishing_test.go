package operations

import (
	"slices"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// publishingWarnings returns the text of doctor's findings about waiting events and the running relay.
func publishingWarnings(t *testing.T, f *fixture.Fixture, settings ...string) string {
	t.Helper()
	var texts []string
	for _, found := range fixture.Doctor(t, slices.Concat(f.Environ(), settings)) {
		if found.Check == "publishing" {
			texts = append(texts, found.Status+": "+found.Text)
		}
	}
	return strings.Join(texts, "\n")
}

func expectNoPublishingWarning(t *testing.T, f *fixture.Fixture, situation string, settings ...string) {
	t.Helper()
	if got := publishingWarnings(t, f, settings...); got != "" {
		t.Errorf("%s, doctor reports %s", situation, got)
	}
}

// insertOldEvent needs the checkpoint, because a row that is newer than the last one cannot have waited longer.
func insertOldEvent(t *testing.T, f *fixture.Fixture) {
	t.Helper()
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, created_at) VALUES ('Order', '1', 'Created', now() - interval '1 hour')")
	f.DB.Exec(t, "CHECKPOINT")
}

func TestDoctorReportsWaitingEvents(t *testing.T) {
	t.Parallel()
	for _, shards := range []string{"1", "2"} {
		t.Run(shards+" shards", func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"), fixture.Set("RELAY_SHARDS", shards), fixture.Set("RELAY_EXISTING_ROWS", "publish"))
			f.UseRelayRole(t)
			insertOldEvent(t, f)
			expectNoPublishingWarning(t, f, "before the first start")

			r := f.Binary(t).Ready(t)
			f.Settled(t)
			r.Stop(t)
			expectNoPublishingWarning(t, f, "without a backlog")

			insertOldEvent(t, f)
			fixture.Contains(t, publishingWarnings(t, f), "warn: ", "events have waited for over a minute, and no relay is active")
			fixture.Contains(t, f.Walrelay(t, 0, "doctor"), "Publishing is delayed or has stopped")

			f.Walrelay(t, 0, "pause", "--wait", "0s")
			expectNoPublishingWarning(t, f, "during a pause")
		})
	}
}

func TestDoctorIgnoresTheRowsOfKeep(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_AFTER_PUBLISH", "keep"))
	expectNoPublishingWarning(t, f, "before the first start")

	r := f.Binary(t).Ready(t)
	insertOldEvent(t, f)
	f.Events(t, 1)
	expectNoPublishingWarning(t, f, "with keep", "HTTP_ADDR="+r.Addr(t))

	r.Stop(t)
	for _, after := range []string{"keep", "mark"} {
		got := publishingWarnings(t, f, "RELAY_AFTER_PUBLISH="+after)
		if !strings.HasPrefix(got, "warn: no relay is active") || !strings.Contains(got, "expected after a deliberate stop") {
			t.Errorf("for a stopped relay that is to run with %s, doctor reports %q", after, got)
		}
	}
}

func TestDoctorKnowsThatReshardIsNoFirstStart(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_AFTER_PUBLISH", "keep"), fixture.Set("RELAY_SHARDS", "2"))
	f.Walrelay(t, 0, "reshard", "2")
	expectNoPublishingWarning(t, f, "before the first start")

	r := f.Binary(t).Ready(t)
	insertOldEvent(t, f)
	f.Events(t, 1)
	r.Stop(t)
	fixture.Contains(t, publishingWarnings(t, f), "warn: ", "expected after a deliberate stop")
}

// No other check of doctor knows this cause, and the event is only seconds old.
func TestDoctorReportsTheErrorThatStopsTheRelay(t *testing.T) {
	t.Parallel()
	for name, settings := range map[string][]string{
		"streaming":         nil,
		"a polled pipeline": {"RELAY_MODE=polling", "RELAY_PIPELINES=orders"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t)
			r := fixture.Command(t, slices.Concat(f.RelayEnviron(t), settings), "run").Ready(t)
			addr := "HTTP_ADDR=" + r.Addr(t)
			settings := append(settings, addr)
			f.DB.Exec(t, `CREATE FUNCTION full_disk() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE disk_full USING message = 'No space left'; END $$;
				CREATE CONSTRAINT TRIGGER full_disk AFTER UPDATE ON outbox INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION full_disk()`)
			f.DB.Exec(t, insertSQL)
			fixture.Await(t, "a session fails", func() bool { return strings.Contains(r.Log(), "No space left") })

			fixture.Contains(t, publishingWarnings(t, f, settings...), "warn: ", "No space left")
			expectNoPublishingWarning(t, fixture.New(t), "for another outbox", addr)

			f.DB.Exec(t, "DROP TRIGGER full_disk ON outbox")
			f.Settled(t)
			r.Ready(t)
			expectNoPublishingWarning(t, f, "after the error has passed", settings...)
		})
	}
}
