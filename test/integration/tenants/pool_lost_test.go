package tenants

import (
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// Only the last tenant loses an event. The others do everything else that leaves an insert in the WAL
// without a pending row. Their inserts come first, so a false report would precede the true one.
func TestOnlyDeletedRowsAreReportedAsLost(t *testing.T) {
	t.Parallel()
	for _, after := range []string{"mark", "delete"} {
		t.Run(after, func(t *testing.T) {
			t.Parallel()
			ts := newTenantsOn(t, ownServer(t), 3, "RELAY_AFTER_PUBLISH="+after, "POLLING_BATCH_ROWS=10", "POLLING_INTERVAL=1m")
			const busy, paused, deleting = "t_01", "t_02", "t_03"
			p := ts.startAwake(t)
			stop := ts.startLoad(t) // its polls race with the slot
			ts.writeWithoutLoss(t, busy)
			ts.run(t, "pause --pipeline "+paused+".outbox")
			ts.app.write(t, paused, "a")
			ts.publish(t, busy)
			ts.run(t, "resume --pipeline "+paused+".outbox")
			ts.publishRounds(t, wakeRounds, ts.schemas...)
			stop()
			ts.verifyOnce(t)
			expectNoAlarm(t, p)

			ts.app.exec(t, "BEGIN;"+insertRow(deleting, "NULL")+"DELETE FROM "+deleting+".outbox WHERE aggregate_id = 'unrecorded'; COMMIT")
			fixture.Await(t, "the loss is logged with the setting that prevents it", func() bool {
				return logged(p, func(l logLine) bool {
					return l.Level == "ERROR" && l.Pipeline == deleting+".outbox" && strings.Contains(l.text, "RELAY_MODE=wal")
				}) != nil
			})
			fixture.Await(t, "the status shows a gap", func() bool { return statuses(t, p)[deleting].Gap != nil })

			ts.publish(t, ts.schemas...)
			expectNoAlarm(t, p, deleting)
			ts.verifyOnce(t)
		})
	}
}

// insertRow returns an INSERT of an event that must not reach Kafka.
func insertRow(schema, publishedAt string) string {
	return "INSERT INTO " + schema + ".outbox (aggregate_type, aggregate_id, event_type, published_at) VALUES ('Order', 'unrecorded', 'Created', " +
		publishedAt + ");"
}

// writeWithoutLoss writes rows that a poll does not return, or not at once.
func (ts *pooledTenants) writeWithoutLoss(t *testing.T, schema string) {
	t.Helper()
	ts.app.exec(t, insertRow(schema, "now()"))
	ts.app.exec(t, "BEGIN;"+insertRow(schema, "now()")+"DELETE FROM "+schema+".outbox WHERE aggregate_id = 'unrecorded'; COMMIT")
	ts.app.exec(t, "BEGIN;"+insertRow(schema, "NULL")+"ROLLBACK")

	// This transaction exceeds a batch, and commits after rows with higher ids were published.
	slow := ts.newWriter(t)
	slow.exec(t, "BEGIN; SAVEPOINT s;"+insertRow(schema, "NULL")+"ROLLBACK TO s")
	for range 35 {
		slow.write(t, schema, "slow")
	}
	ts.publish(t, schema)
	slow.exec(t, "COMMIT")

	// A cleanup job deletes rows as soon as they are marked.
	for range 5 {
		ts.publish(t, schema)
		ts.app.exec(t, "DELETE FROM "+schema+".outbox WHERE published_at IS NOT NULL")
	}
}
