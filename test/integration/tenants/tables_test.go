package tenants

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// tenants is a database with a schema per tenant. It has its own server, because the slot budget
// counts all of a server's slots.
type tenants struct {
	*fixture.Fixture
	env []string
}

func newTenants(t *testing.T, settings ...string) tenants {
	t.Helper()
	f := fixture.New(t, fixture.On(harness.Fresh(t, harness.NoSync())), fixture.Bare())
	env := append(f.Environ(), "REPLICATION_SLOT=", "REPLICATION_PUBLICATION=", "RELAY_MODE=auto", "OUTBOX_TABLES=t_*.outbox")
	return tenants{f, append(env, settings...)}
}

func (ts tenants) add(t *testing.T, schemas ...string) {
	t.Helper()
	for _, schema := range schemas {
		ts.DB.Exec(t, fmt.Sprintf("CREATE SCHEMA %q", schema))
	}
	run(t, ts.env, "migrate up", 0)
}

func insertInto(schema string) string {
	return fmt.Sprintf("INSERT INTO %q.outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '1', 'Created', '{}')", schema)
}

func (ts tenants) await(t *testing.T, want, sql string) {
	t.Helper()
	ts.DB.Eventually(fixture.Within(t, fixture.Limit), t, want, sql)
}

func (ts tenants) publish(t *testing.T, schemas ...string) {
	t.Helper()
	for _, schema := range schemas {
		ts.DB.Exec(t, insertInto(schema))
	}
	for _, schema := range schemas {
		ts.await(t, "0", fmt.Sprintf("SELECT count(*) FROM %q.outbox WHERE published_at IS NULL", schema))
	}
}

// awaitSlots waits for the given slots, without their database suffix. It ignores the pool's temporary slot.
func (ts tenants) awaitSlots(t *testing.T, want string) {
	t.Helper()
	ts.await(t, want, "SELECT coalesce(string_agg(split_part(slot_name, '_db', 1), ' ' ORDER BY slot_name), '') FROM pg_replication_slots WHERE NOT temporary")
}

func awaitLog(t *testing.T, b *fixture.Binary, text string) {
	t.Helper()
	fixture.Await(t, text, func() bool { return strings.Contains(b.Log(), text) })
}

func awaitStreaming(t *testing.T, b *fixture.Binary, pipeline string) {
	t.Helper()
	awaitMetric(t, b, fmt.Sprintf("walrelay_streaming{pipeline=%q} 1", pipeline))
}

func TestTenantsAreDiscoveredAndDropped(t *testing.T) {
	t.Parallel()
	ts := newTenants(t, "REPLICATION_SLOT_BUDGET=1", "ROUTER_TOPIC={service}.{schema}", "ROUTER_HEADERS=origin={schema}/{table}")
	p := fixture.Command(t, ts.env, "run").Ready(t)
	env := append(ts.env, "HTTP_ADDR="+p.Addr(t))
	ts.add(t, "t_a", "t_b", "t_c", "tx")
	ts.publish(t, "t_a", "t_b", "t_c")

	for _, r := range ts.Events(t, 3) {
		if origin, _ := harness.HeaderOf(r, "origin"); ts.Service+"."+origin != r.Topic+"/outbox" || !strings.HasPrefix(origin, "t_") {
			t.Errorf("topic %s has the header origin=%s", r.Topic, origin)
		}
	}
	ts.await(t, "0", "SELECT count(*) FROM pg_tables WHERE schemaname = 'tx'")
	awaitStreaming(t, p, "t_a.outbox")
	ts.awaitSlots(t, "walrelay_t_a_outbox")

	const polled = "REPLICATION_SLOT_BUDGET=1 is used up: t_b.outbox, t_c.outbox"
	run(t, env, "status", 0, polled)
	run(t, append(env, "HTTP_ADDR=off"), "status", 0, polled)
	run(t, env, "status --json --pipeline t_b.outbox", 0, `"polling_because": "REPLICATION_SLOT_BUDGET=1`)
	run(t, env, "doctor", 0, "3 tables of OUTBOX_TABLES: Kafka", "slot budget")
	run(t, env, "audit --json --pipeline t_b.outbox", 0, `"found": 1`)
	run(t, env, "dead-letter retry", 2, "add --pipeline SCHEMA.TABLE")
	run(t, env, "pause --pipeline t_x.outbox", 1, "matches no table")
	run(t, env, "pause --pipeline t_b.outbox", 0, "walrelay --pipeline t_b.outbox resume")
	run(t, env, "resume --pipeline t_b.outbox", 0)

	ts.drop(t, "t_a")
	ts.awaitSlots(t, "walrelay_t_b_outbox")
	awaitStreaming(t, p, "t_b.outbox")
	if strings.Contains(p.Ready(t).Metrics(t), "t_a.outbox") {
		t.Error("the dropped table still has metrics")
	}
	p.Stop(t)

	ts.drop(t, "t_b")
	fixture.Command(t, ts.env, "run")
	ts.awaitSlots(t, "walrelay_t_c_outbox")
	ts.add(t, "t_a")
	ts.publish(t, "t_a", "t_c")
}

// drop retries, because DROP SCHEMA can deadlock with any statement that uses two of its tables.
func (ts tenants) drop(t *testing.T, schema string) {
	t.Helper()
	conn := ts.DB.Connect(t)
	fixture.Await(t, "DROP SCHEMA", func() bool {
		_, err := conn.Exec(t.Context(), "DROP SCHEMA "+schema+" CASCADE")
		return err == nil
	})
}

func TestPolledTablesShareConnections(t *testing.T) {
	t.Parallel()
	ts := newTenants(t, "REPLICATION_SLOT_BUDGET=0", "OUTBOX_RETENTION=1h", "RELAY_DELIVERY=exactly-once")
	schemas := strings.Fields("t_1 t_2 t_3 t_4 t_5 t_6 t_a-b t_a_b") // the last two derive the same name
	ts.add(t, schemas...)
	env := append(ts.minimalRole(t), "RELAY_DEAD_LETTER_TOPIC="+ts.Service+".dead")
	p := fixture.Command(t, env, "run")
	ts.publish(t, schemas...)

	for _, schema := range schemas {
		ts.DB.Exec(t,
			fmt.Sprintf("INSERT INTO %q.outbox (aggregate_type, aggregate_id, event_type, payload, topic) VALUES ('Order', '2', 'Created', '{}', '?')", schema))
	}

	for _, schema := range schemas {
		awaitMetric(t, p, `walrelay_dead_letters_copied_total{pipeline="`+schema+`.outbox"} 1`)
	}
	ts.await(t, "0", fmt.Sprintf("SELECT greatest(count(*) - %d, 0) FROM pg_stat_activity WHERE usename = 'walrelay'", len(schemas)+3))
	ts.awaitSlots(t, "")
}

// insertAndDelete writes an event that exists only in the WAL.
func (ts tenants) insertAndDelete(t *testing.T, schema string) {
	t.Helper()
	conn := ts.DB.Connect(t)
	if _, err := conn.Exec(t.Context(), insertInto(schema)+"; DELETE FROM "+schema+".outbox"); err != nil {
		t.Fatal(err)
	}
	conn.Close(t.Context()) // flushes the statistics
	ts.await(t, "1", "SELECT least(1, pg_stat_get_tuples_deleted('"+schema+".outbox'::regclass))")
}

func awaitStatus(t *testing.T, env []string, p *fixture.Binary, text string) {
	t.Helper()
	fixture.Await(t, text, func() bool {
		status := fixture.Command(t, append(env, "HTTP_ADDR="+p.Addr(t)), "status")
		status.Code(t)
		return strings.Contains(status.Log(), text)
	})
}

// Retention and cleanup jobs delete rows too, so the statistics say nothing about the application.
func TestStatisticsDoNotExceedTheBudget(t *testing.T) {
	t.Parallel()
	ts := newTenants(t, "REPLICATION_SLOT_BUDGET=0")
	ts.add(t, "t_a")
	ts.insertAndDelete(t, "t_a")
	p := fixture.Command(t, ts.env, "run").Ready(t)
	awaitLog(t, p, "these tables are polled: t_a.outbox")
	awaitStatus(t, ts.env, p, "Polling misses rows")
}

func TestExistingSlotsAreKept(t *testing.T) {
	t.Parallel()
	ts := newTenants(t, "REPLICATION_SLOT_BUDGET=0", "RELAY_MODE=wal", "RELAY_AFTER_PUBLISH=keep", "RELAY_EXISTING_ROWS=publish")
	single := tenants{ts.Fixture, append(ts.env[:len(ts.env):len(ts.env)], "OUTBOX_TABLES=", "OUTBOX_TABLE=t_a.outbox")}
	single.add(t, "t_a")
	p := fixture.Command(t, single.env, "run")
	awaitMetric(t, p, "walrelay_streaming 1")
	p.Stop(t)
	ts.DB.Exec(t, insertInto("t_a"))

	ts.add(t, "t_b")
	ts.DB.Exec(t, insertInto("t_b")) // before it has a slot
	p = fixture.Command(t, ts.env, "run")
	ts.Events(t, 2)
	awaitStreaming(t, p, "t_b.outbox")

	ts.DB.Exec(t, "ALTER SCHEMA t_b RENAME TO archived")
	awaitLog(t, p, "retains WAL, but no table of its publication matches")
	ts.DB.Exec(t, "ALTER SCHEMA archived RENAME TO t_c;"+insertInto("t_c"))
	ts.Events(t, 3)
	ts.awaitSlots(t, "walrelay walrelay_t_b_outbox")
}

func TestOwnPipelineOverridesPattern(t *testing.T) {
	t.Parallel()
	ts := newTenants(t, "RELAY_MODE=polling")
	ts.add(t, "t_a", "t_b")
	env := append(ts.env, "RELAY_PIPELINES=all,big", "PIPELINE_BIG_OUTBOX_TABLE=t_b.outbox", "ROUTER_TOPIC={service}.{schema}")
	p := fixture.Command(t, env, "run").Ready(t)
	ts.publish(t, "t_a", "t_b")
	awaitMetric(t, p, `outbox_published_total{pipeline="all/t_a.outbox"} 1`)
	awaitMetric(t, p, `outbox_published_total{pipeline="big"} 1`)

	env = append(env, "HTTP_ADDR="+p.Addr(t))
	run(t, env, "status --pipeline all", 0, "all/t_a.outbox")
	run(t, env, "audit --json --pipeline all/t_a.outbox", 0, `"found": 1`)
	run(t, env, "audit --json --pipeline big", 0, `"found": 1`)
	run(t, env, "pause --pipeline all/t_b.outbox", 1, "matches no table")
}
