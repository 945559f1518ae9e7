// The files shards_*_test.go test RELAY_SHARDS and walrelay reshard on real servers.

package tenants

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/postgres/shard"
	"walrelay/relay"
	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// newFixture returns a fixture with settings of the form NAME=value.
func newFixture(t *testing.T, settings ...string) *fixture.Fixture {
	t.Helper()
	f := fixture.New(t, fixture.Superuser()) // the relays create the shards' publications
	setenv(f, "POLLING_INTERVAL=50ms REPLICATION_RETRY_INTERVAL=1s "+strings.Join(settings, " "))
	if f.Config(t).Relay.Mode != relay.Polling && f.DB.Text(t, "SELECT current_setting('server_version_num')::int < 150000") == "t" {
		harness.Skip(t, t.Name(), "streaming shards requires PostgreSQL 15")
	}
	return f
}

// setenv applies settings of the form NAME=value, separated by spaces.
func setenv(f *fixture.Fixture, settings string) {
	for setting := range strings.FieldsSeq(settings) {
		name, value, _ := strings.Cut(setting, "=")
		f.Setenv(name, value)
	}
}

// group has one relay for each shard.
type group []*fixture.Relay

func start(t *testing.T, f *fixture.Fixture, count int) (g group) {
	t.Helper()
	f.Setenv("RELAY_SHARDS", fmt.Sprint(count))
	for _, id := range shard.All(count) {
		g = append(g, f.Relay(t, func(o *relay.Options) { o.Shard = id.Index }))
	}
	return g
}

func (g group) await(t *testing.T, phase string) group {
	t.Helper()
	for _, r := range g {
		fixture.Await(t, "every shard is "+phase, func() bool { return r.Status().Phase == phase })
	}
	return g
}

func (g group) stop(t *testing.T) {
	t.Helper()
	for _, r := range g {
		r.Stop(t)
	}
}

// phases maps RELAY_MODE to the phase of a healthy leader.
var phases = map[string]string{"wal": "streaming", "auto": "streaming", "polling": "polling"}

// command runs walrelay, and requires an exit code and a piece of output.
func command(t *testing.T, f *fixture.Fixture, code int, text string, args ...string) {
	t.Helper()
	fixture.Contains(t, f.Walrelay(t, code, args...), text)
}

// keys is enough for every shard to own some.
const keys = 24

// write commits an event for each key.
func write(t *testing.T, w *oracle.Writer) {
	t.Helper()
	var events []oracle.Event
	for i := range keys {
		events = append(events, fixture.Order(fmt.Sprint("key-", i)))
	}
	fixture.Commit(t, w, events...)
}

// verifyOnce fails the test on any loss, reordering or duplicate.
func verifyOnce(t *testing.T, f *fixture.Fixture, committed []oracle.Committed) {
	t.Helper()
	if v := f.Verify(t, committed); v.Duplicates > 0 {
		t.Errorf("%d of %d events are duplicated", v.Duplicates, len(committed))
	}
}

func awaitSQL(t *testing.T, f *fixture.Fixture, want, sql string) {
	t.Helper()
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, want, sql)
}

const countSlots = "SELECT count(*) FROM pg_replication_slots WHERE database = current_database()"
