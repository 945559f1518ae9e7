package tenants

import (
	"fmt"
	"slices"
	"testing"

	"walrelay/test/harness"
)

// Tables of different shapes share the workers' connections. There are enough of them that some
// worker has several shapes in most distributions.
func TestTablesOfDifferentShapes(t *testing.T) {
	t.Parallel()
	ts := newSchemas(t, harness.Postgres(t), 7, "POLLING_INTERVAL=1m")
	partitioned := ts.schemas[:2]
	uuids := ts.schemas[2:5]

	for _, schema := range partitioned {
		ts.run(t, "migrate up --partitioned --pipeline "+schema+".outbox")
	}

	ts.run(t, "migrate up --hot --pipeline t_06.outbox")
	for _, schema := range uuids {
		ts.DB.Exec(t, "CREATE TABLE "+schema+`.outbox (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), event_id uuid NOT NULL,
			aggregate_type text NOT NULL, aggregate_id text NOT NULL, event_type text NOT NULL, payload text, topic text,
			created_at timestamptz NOT NULL DEFAULT now(), published_at timestamptz)`)
	}

	ts.run(t, "migrate up")
	ts.useMinimalRole(t)
	stop := ts.startLoad(t)
	p := ts.startAwake(t)
	ts.publishRounds(t, wakeRounds, ts.schemas...)
	stop()
	ts.publishRounds(t, wakeRounds, ts.schemas...)
	ts.verifyOnce(t)
	expectNoAlarm(t, p)
}

func TestAlterTableUnderLoad(t *testing.T) {
	t.Parallel()
	ts := newPooledTenants(t, workers+1, "POLLING_INTERVAL=1m")
	p := ts.startAwake(t)
	schema := ts.busiestWorker(t)[0]
	stop := ts.startLoad(t)

	for _, change := range []string{
		"ADD note text DEFAULT 'none'", "ALTER payload TYPE text", "ALTER id TYPE integer", "DROP note", "DROP headers", "ALTER id TYPE bigint",
	} {
		ts.app.exec(t, "ALTER TABLE "+schema+".outbox "+change)
		ts.publishRounds(t, 2, ts.schemas...)
	}

	stop()
	ts.verify(t)
	expectNoAlarm(t, p)
	for _, r := range ts.Consumer(t).Records() {
		if string(r.Value) != "{}" {
			t.Fatalf("a record with key %s has the value %q", r.Key, r.Value)
		}
	}
}

func TestExactlyOnceAndKeepAreNotPooled(t *testing.T) {
	t.Parallel()
	const tables = workers + 1
	for name, c := range map[string]struct {
		settings []string
		slots    string
	}{
		"exactly-once": {[]string{"RELAY_DELIVERY=exactly-once", "POLLING_INTERVAL=50ms"}, ""},
		"keep": {
			[]string{"RELAY_MODE=wal", "RELAY_AFTER_PUBLISH=keep", "RELAY_EXISTING_ROWS=publish"},
			"durable durable durable durable durable",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ts := newPooledTenants(t, tables, c.settings...)
			ts.start(t)
			ts.publish(t, ts.schemas...)
			ts.await(t, fmt.Sprint(tables), "SELECT count(DISTINCT l.pid) FROM "+outboxLocks)
			ts.await(t, c.slots, slotKinds)

			transactional := slices.Contains(c.settings, "RELAY_DELIVERY=exactly-once")
			for _, r := range ts.Consumer(t).Records() {
				if r.Attrs.IsTransactional() != transactional {
					t.Errorf("the record with key %s: transactional is %t", r.Key, !transactional)
				}
			}
		})
	}
}
