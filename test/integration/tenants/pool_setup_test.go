// The files pool_*_test.go test the polled tables of OUTBOX_TABLES, which share a few workers, with the built
// program and real servers.

package tenants

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"walrelay/relay"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// workers is the number of connections that hold the pooled tables of one process.
const workers = 4

// pooledTenants is a database with a schema per tenant, none of which gets a slot.
type pooledTenants struct {
	*fixture.Fixture
	env     []string
	schemas []string
	app     *writer   // for the test's goroutine
	writers []*writer // including app
}

// newPooledTenants creates and migrates the schemas t_01 to t_n.
func newPooledTenants(t *testing.T, n int, settings ...string) *pooledTenants {
	t.Helper()
	return newTenantsOn(t, harness.Postgres(t), n, settings...)
}

// ownServer is for a test that keeps a transaction open, which delays the creation of slots in all databases.
func ownServer(t *testing.T) *harness.Server {
	t.Helper()
	return harness.Fresh(t, harness.NoSync())
}

func newTenantsOn(t *testing.T, server *harness.Server, n int, settings ...string) *pooledTenants {
	t.Helper()
	ts := newSchemas(t, server, n, settings...)
	ts.run(t, "migrate up")
	return ts
}

// newSchemas is newTenantsOn without the migration.
func newSchemas(t *testing.T, server *harness.Server, n int, settings ...string) *pooledTenants {
	t.Helper()
	ts := &pooledTenants{Fixture: fixture.New(t, fixture.On(server), fixture.Bare())}
	ts.env = slices.Concat(ts.Environ(), []string{
		"REPLICATION_SLOT=", "REPLICATION_PUBLICATION=", "RELAY_MODE=auto", "REPLICATION_SLOT_BUDGET=0", "OUTBOX_TABLES=t_*.outbox",
		"ROUTER_TOPIC={service}.events", "ROUTER_HEADERS=tenant={schema}",
	}, settings)

	for i := range n {
		ts.schemas = append(ts.schemas, fmt.Sprintf("t_%02d", i+1))
	}
	ts.DB.Exec(t, "CREATE SCHEMA "+strings.Join(ts.schemas, "; CREATE SCHEMA "))
	ts.app = ts.newWriter(t)
	return ts
}

// run runs a command that must succeed, and returns its output.
func (ts *pooledTenants) run(t *testing.T, command string) string {
	t.Helper()
	b := fixture.Command(t, ts.env, strings.Fields(command)...)
	if code := b.Code(t); code != 0 {
		t.Fatalf("%s: exit code %d", command, code)
	}
	return b.Log()
}

// start starts a relay and waits until it is ready.
func (ts *pooledTenants) start(t *testing.T) *fixture.Binary {
	t.Helper()
	return fixture.Command(t, ts.env, "run").Ready(t)
}

// startAwake is start, but also waits until the temporary slot covers every table.
func (ts *pooledTenants) startAwake(t *testing.T) *fixture.Binary {
	t.Helper()
	p := ts.start(t)
	ts.awaitWakeStreams(t, p, 1)
	return p
}

// awaitWakeStreams waits until the relay has started n streams that cover every table.
func (ts *pooledTenants) awaitWakeStreams(t *testing.T, p *fixture.Binary, n int) {
	t.Helper()
	fixture.Await(t, "the temporary slot streams", func() bool {
		return len(logged(p, func(l logLine) bool {
			return l.Msg == "waking pooled tables from the WAL" && l.Tables == len(ts.schemas)
		})) >= n
	})
}

func (ts *pooledTenants) await(t *testing.T, want, sql string) {
	t.Helper()
	ts.DB.Eventually(fixture.Within(t, fixture.Limit), t, want, sql)
}

func (ts *pooledTenants) expect(t *testing.T, want, sql string) {
	t.Helper()
	if got := ts.DB.Text(t, sql); got != want {
		t.Errorf("%s: got %q, want %q", sql, got, want)
	}
}

const (
	// isOutboxLock selects the leaders' advisory locks from pg_locks l, and lockedTable is the OID in their key.
	isOutboxLock = `l.locktype = 'advisory' AND l.objsubid = 1 AND l.mode = 'ExclusiveLock' AND l.granted
		AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())`
	lockedTable = "((l.classid::bigint << 32 | l.objid::bigint) >> 16 & 4294967295)"

	// outboxLocks is the FROM clause for those locks and their tables.
	outboxLocks = "pg_locks l JOIN pg_class c ON c.oid::bigint = " + lockedTable + " WHERE c.relname = 'outbox' AND " + isOutboxLock
)

// busiestWorker waits until every table has a leader, and returns the schemas of the connection that
// holds the most.
func (ts *pooledTenants) busiestWorker(t *testing.T) []string {
	t.Helper()
	ts.await(t, fmt.Sprint(len(ts.schemas)), "SELECT count(DISTINCT c.oid) FROM "+outboxLocks)
	schemas := strings.Fields(ts.DB.Text(t,
		"SELECT string_agg(DISTINCT c.relnamespace::regnamespace::text, ' ') FROM "+outboxLocks+" GROUP BY l.pid ORDER BY count(*) DESC LIMIT 1"))
	if len(schemas)*workers < len(ts.schemas) {
		t.Fatalf("no connection holds more than %d of %d tables", len(schemas), len(ts.schemas))
	}
	return schemas
}

// statuses returns the status of each tenant in one process, by schema.
func statuses(t *testing.T, p *fixture.Binary) map[string]relay.Status {
	t.Helper()
	all := map[string]relay.Status{}
	for name, s := range p.Pipelines(t) {
		all[strings.TrimSuffix(name, ".outbox")] = s
	}
	return all
}

type logLine struct {
	Level, Msg, Pipeline string
	Tables               int
	text                 string
}

// logged returns the lines of the relay's log that match.
func logged(p *fixture.Binary, match func(logLine) bool) (lines []string) {
	for text := range strings.Lines(p.Log()) {
		l := logLine{text: text}
		if json.Unmarshal([]byte(text), &l) == nil && match(l) {
			lines = append(lines, text)
		}
	}
	return lines
}

// expectNoAlarm fails the test if the relay has logged an error or reports a gap, except for the given tenants.
func expectNoAlarm(t *testing.T, p *fixture.Binary, except ...string) {
	t.Helper()
	for _, line := range logged(p, func(l logLine) bool {
		return l.Level == "ERROR" && !slices.Contains(except, strings.TrimSuffix(l.Pipeline, ".outbox"))
	}) {
		t.Errorf("the relay logged %s", line)
	}

	for schema, s := range statuses(t, p) {
		if s.Gap != nil && !slices.Contains(except, schema) {
			t.Errorf("%s has the gap %+v", schema, *s.Gap)
		}
	}
}
