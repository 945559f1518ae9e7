package tenants

import (
	"slices"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

var keepAll = []string{"RELAY_MODE=wal", "RELAY_AFTER_PUBLISH=keep", "RELAY_EXISTING_ROWS=publish", "ROUTER_TOPIC={service}.{schema}"}

// minimalRole applies walrelay migrate role, and returns the settings of a relay with that role.
func (ts tenants) minimalRole(t *testing.T, args ...string) []string {
	t.Helper()
	grants := fixture.Command(t, ts.env, append([]string{"migrate", "role"}, args...)...)
	if code := grants.Code(t); code != 0 {
		t.Fatalf("migrate role: exit code %d", code)
	}
	ts.DB.Exec(t, grants.Log()+"ALTER ROLE walrelay PASSWORD 'secret'")
	_, address, _ := strings.Cut(ts.DB.URL(), "@")
	return append(slices.Clone(ts.env), "DATABASE_URL=postgres://walrelay:secret@"+address)
}

func (ts tenants) write(t *testing.T, schema, value string) {
	t.Helper()
	ts.DB.Exec(t, strings.Replace(insertInto(schema), "{}", value, 1))
}

// expect waits for as many records as given, and compares their schemas and values in any order.
func (ts tenants) expect(t *testing.T, want ...string) {
	t.Helper()
	var got []string
	for _, r := range ts.Events(t, len(want)) {
		got = append(got, strings.TrimPrefix(r.Topic, ts.Service+".")+"="+string(r.Value))
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Fatalf("got %q, want %q", got, want)
	}
}

func noGap(t *testing.T, p *fixture.Binary) {
	t.Helper()
	if strings.Contains(p.Log(), "WAL gap") {
		t.Error("the relay reported a WAL gap")
	}
}

func TestClonedTenantStartsAnewWithTheMinimalRole(t *testing.T) {
	t.Parallel()
	ts := newTenants(t, keepAll...)
	ts.add(t, "t_a")
	p := fixture.Command(t, ts.minimalRole(t), "run")
	awaitStreaming(t, p, "t_a.outbox")

	ts.DB.Exec(t, `CREATE SCHEMA t_b; CREATE TABLE t_b.outbox (LIKE t_a.outbox INCLUDING ALL);
		CREATE TABLE t_b.walrelay_state (LIKE t_a.walrelay_state INCLUDING ALL); INSERT INTO t_b.walrelay_state TABLE t_a.walrelay_state`)
	ts.write(t, "t_b", "1")
	ts.add(t)
	ts.minimalRole(t)
	awaitStreaming(t, p, "t_b.outbox")

	ts.write(t, "t_b", "2")
	ts.expect(t, "t_b=1", "t_b=2")
	noGap(t, p)

	ts.drop(t, "t_a")
	ts.DB.Exec(t, "DROP PUBLICATION walrelay_t_a_outbox")
	ts.awaitSlots(t, "walrelay_t_b_outbox")
}

func TestRecreatedTenantsDoNotInheritEvents(t *testing.T) {
	t.Parallel()
	ts := newTenants(t, keepAll...)
	ts.add(t, "t_a", "t_b")
	p := fixture.Command(t, ts.env, "run")
	awaitStreaming(t, p, "t_a.outbox")
	awaitStreaming(t, p, "t_b.outbox")
	p.Stop(t)
	ts.DB.Exec(t, "CREATE TABLE public.model (LIKE t_a.outbox INCLUDING ALL)")

	for _, schema := range []string{"t_a", "t_b"} {
		ts.write(t, schema, "99")
		ts.drop(t, schema)
	}

	// The SQL of walrelay migrate print reuses an empty publication.
	ts.DB.Exec(t, "CREATE SCHEMA t_b; CREATE TABLE t_b.outbox (LIKE model INCLUDING ALL); ALTER PUBLICATION walrelay_t_b_outbox ADD TABLE t_b.outbox")
	ts.add(t, "t_a")
	ts.write(t, "t_a", "1")
	ts.write(t, "t_b", "2")
	p = fixture.Command(t, ts.env, "run")
	awaitStreaming(t, p, "t_a.outbox")
	awaitStreaming(t, p, "t_b.outbox")
	ts.expect(t, "t_a=1", "t_b=2")
	ts.await(t, "2", "SELECT count(*) FROM pg_replication_slots")
	noGap(t, p)
}

func TestSwappedTenantsKeepTheirSlots(t *testing.T) {
	t.Parallel()
	ts := newTenants(t, keepAll...)
	ts.add(t, "t_a", "t_b")
	p := fixture.Command(t, ts.env, "run")
	awaitStreaming(t, p, "t_a.outbox")
	awaitStreaming(t, p, "t_b.outbox")

	ts.DB.Exec(t, swapSchemas)
	ts.write(t, "t_a", "1")
	ts.write(t, "t_b", "2")
	ts.expect(t, "t_a=1", "t_b=2")
	ts.awaitSlots(t, "walrelay_t_a_outbox walrelay_t_b_outbox")
	noGap(t, p)
}

func TestSwapUnderLoadReportsNoGap(t *testing.T) {
	t.Parallel()
	ts := newTenants(t)
	ts.add(t, "t_a", "t_b")
	p := fixture.Command(t, ts.env, "run")
	awaitStreaming(t, p, "t_a.outbox")
	awaitStreaming(t, p, "t_b.outbox")

	ts.publish(t, "t_a", "t_b")
	ts.DB.Exec(t, swapSchemas)
	fixture.Await(t, "both new pipelines", func() bool {
		ts.write(t, "t_a", "1")
		return strings.Count(p.Log(), "table discovered") == 4
	})
	ts.publish(t, "t_a", "t_b")
	noGap(t, p)
}

func TestRenamedTenantMovesToItsOwnShardedPipeline(t *testing.T) {
	t.Parallel()
	ts := newTenants(t, keepAll...)
	ts.add(t, "t_new")
	p := fixture.Command(t, ts.env, "run")
	awaitStreaming(t, p, "t_new.outbox")

	ts.DB.Exec(t, "ALTER SCHEMA t_new RENAME TO t_big")
	awaitStreaming(t, p, "t_big.outbox")
	ts.env = append(ts.env, "RELAY_PIPELINES=big,rest", "PIPELINE_BIG_OUTBOX_TABLE=t_big.outbox", "PIPELINE_BIG_RELAY_SHARDS=2")
	run(t, ts.env, "reshard 2 --pipeline big", 0)
	p.Stop(t)
	ts.DB.Exec(t, "DROP PUBLICATION IF EXISTS walrelay_t_new_outbox")
	ts.write(t, "t_big", "1")
	p = fixture.Command(t, ts.env, "run").Ready(t)
	ts.expect(t, "t_big=1")
	ts.awaitSlots(t, "walrelay_t_new_outbox_1of2 walrelay_t_new_outbox_2of2")
	noGap(t, p)
}

func TestTablesBeyondTheConnectionBudgetAreNamed(t *testing.T) {
	t.Parallel()
	ts := newTenants(t, "RELAY_MODE=polling")
	ts.add(t, "t_a", "t_b")
	limit := func(n string) {
		ts.DB.Exec(t, "DO $$BEGIN EXECUTE format('ALTER DATABASE %I CONNECTION LIMIT "+n+"', current_database()); END$$")
	}

	limit("8")
	p := fixture.Command(t, ts.env, "run")
	ts.publish(t, "t_a")
	awaitLog(t, p, "not published: t_b.outbox")
	awaitMetric(t, p, `walrelay_pipeline_failed{pipeline="OUTBOX_TABLES"} 1`)

	limit("12")
	ts.publish(t, "t_b")
	p.Ready(t)
	run(t, append(ts.env, "RELAY_CONNECTION_BUDGET=-1"), "run", 2, "RELAY_CONNECTION_BUDGET: -1 is negative")
}
