package audit

import (
	"strings"
	"testing"

	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/test/integration/fixture"
)

func TestAuditAfterAChangeOfTopics(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "ROUTER_TOPIC", "{service}.old")
	publish(t, f, insert(2, "'old'", "'{}'"))
	lose(t, f, "lost-old")

	// One row is pending during the change, so its mark and not its creation shows its topic.
	f.DB.Exec(t, insert(1, "'rollout'", "'{}'"))
	f.Setenv("ROUTER_TOPIC", "{service}.new")
	publish(t, f, insert(1, "'new'", "'{}'"))

	r := run(t, f, 0)
	wantCounts(t, r, audit.Counts{Rows: 5, Found: 2, Unknown: 3})
	fixture.Contains(t, strings.Join(r.Limits, "\n"), "3 events were not found, but may have been published with other topics")
	run(t, f, 1, "--strict")
	find(t, f, f.DB.Text(t, "SELECT event_id FROM outbox WHERE id = 1"), audit.Unverified)

	f.Setenv("ROUTER_TOPIC", "{service}.old")
	wantCounts(t, run(t, f, 1), audit.Counts{Rows: 5, Found: 2, Missing: 1, Unknown: 2})
	find(t, f, f.DB.Text(t, "SELECT event_id FROM outbox WHERE aggregate_id = 'lost-old'"), audit.Missing)

	f.Setenv("ROUTER_TOPIC", "{service}.new")
	lose(t, f, "lost-new")
	f.DB.Exec(t, "UPDATE outbox SET created_at = now() - interval '10 minutes' WHERE aggregate_id = 'lost-new'")
	wantCounts(t, run(t, f, 1), audit.Counts{Rows: 6, Found: 2, Missing: 1, Unknown: 3})
}

func TestAuditAfterAChangeAndItsRollback(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "ROUTER_TOPIC", "{service}.old")
	publish(t, f, insert(1, "'a'", "'{}'"))
	lose(t, f, "lost")

	for _, topic := range []string{"{service}.new", "{service}.old"} {
		f.Setenv("ROUTER_TOPIC", topic)
		publish(t, f, insert(1, "'a'", "'{}'"))
	}
	wantCounts(t, run(t, f, 1), audit.Counts{Rows: 4, Found: 2, Missing: 1, Unknown: 1})
}

// The earlier records are in the same topic, and differ from what their rows now yield.
func TestAuditAfterAChangeOfFormat(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "ROUTER_FORMAT", "cloudevents")
	publish(t, f, insert(2, "'a'", "'{}'"))
	f.Setenv("ROUTER_FORMAT", "cloudevents-json")
	publish(t, f, insert(1, "'a'", "'{}'"))
	wantCounts(t, run(t, f, 0), audit.Counts{Rows: 3, Found: 1, Unknown: 2})
}

func TestEarlierRowsNeedNoRouteAfterAChange(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	publish(t, f, insert(1, "'a'", "'{}'"))
	f.DB.Exec(t, "UPDATE outbox SET aggregate_type = 'no topic name'")
	f.Setenv("ROUTER_TOPIC", "{service}.{aggregate_type}")
	publish(t, f, insert(1, "'a'", "'{}'"))

	r := run(t, f, 0)
	wantCounts(t, r, audit.Counts{Rows: 2, Found: 1, Unknown: 1})
	if r.Unverified != 1 {
		t.Errorf("%d events are unverified, want 1", r.Unverified)
	}
}
