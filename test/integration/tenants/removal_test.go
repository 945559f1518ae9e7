package tenants

import (
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

const discarded = "still in its slot are discarded"

func TestDroppingDrainedTenantsRaisesNoAlarm(t *testing.T) {
	t.Parallel()
	ts := newTenants(t, "REPLICATION_SLOT_BUDGET=1")
	ts.add(t, "t_a", "t_b")
	p := fixture.Command(t, ts.env, "run").Ready(t)
	awaitStreaming(t, p, "t_a.outbox")

	for _, schema := range []string{"t_b", "t_a"} { // polled, streamed
		awaitMetric(t, p, `outbox_pending{pipeline="`+schema+`.outbox"} 0`)
		ts.drop(t, schema)
	}
	ts.await(t, "0", "SELECT count(*) FROM pg_publication WHERE pubname = 'walrelay_t_a_outbox'")
	fixture.Await(t, "both removals", func() bool { return strings.Count(p.Log(), "the table was removed") == 2 })

	for _, alarm := range []string{"WAL gap", "pipeline failed", "polling instead", "known to be drained", discarded} {
		if strings.Contains(p.Log(), alarm) {
			t.Errorf("the log contains %q", alarm)
		}
	}
}

func TestDroppingUnpublishedEventsIsReported(t *testing.T) {
	t.Parallel()
	ts := newTenants(t, "REPLICATION_SLOT_BUDGET=1")
	ts.add(t, "t_a", "t_b")
	p := fixture.Command(t, ts.env, "run").Ready(t)
	awaitStreaming(t, p, "t_a.outbox")

	run(t, ts.env, "pause --pipeline t_b.outbox", 0)
	p.Kill(t)
	ts.insertAndDelete(t, "t_a")
	ts.drop(t, "t_a")
	ts.DB.Exec(t, insertInto("t_b"))

	p = fixture.Command(t, append(ts.env, "REPLICATION_SLOT_BUDGET=0"), "run")
	awaitLog(t, p, discarded)
	awaitMetric(t, p, `outbox_pending{pipeline="t_b.outbox"} 1`)
	ts.drop(t, "t_b")
	awaitLog(t, p, "events may be unpublished")
}
