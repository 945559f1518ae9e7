package upgrades

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// Tenants keep their slots and publications through an upgrade and a rollback, and each event is
// published once and in order. With keep, only the slot shows which events are still to be published.
func TestTenantsKeepTheirSlots(t *testing.T) { testTenantsKeepTheirSlots(t, latestRelease) }

func testTenantsKeepTheirSlots(t *testing.T, released program) {
	t.Parallel()
	for name, c := range map[string]struct {
		slots    string
		settings []string
	}{
		"one polled": {"3", []string{"RELAY_MODE=auto", "REPLICATION_SLOT_BUDGET=3"}},
		"keep":       {"4", []string{"RELAY_MODE=wal", "RELAY_AFTER_PUBLISH=keep", "RELAY_EXISTING_ROWS=publish"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.On(harness.Fresh(t, harness.NoSync())), fixture.Bare()) // the slot budget counts the whole server
			environ := slices.Concat(f.Environ(), c.settings, []string{"REPLICATION_SLOT=", "REPLICATION_PUBLICATION=", "OUTBOX_TABLES=t_*.outbox",
				"POLLING_INTERVAL=50ms", "ROUTER_TOPIC={service}.events", "ROUTER_HEADERS=tenant={schema}"})

			migrate := func(p program) {
				if code := fixture.Program(t, p.path(t), environ, "migrate", "up").Code(t); code != 0 {
					t.Fatalf("%s: migrate up: exit code %d", p, code)
				}
			}

			schemas := []string{"t_a", "t_a-b", "t_a_b", "t_z"} // two derive the same name
			for _, schema := range schemas {
				f.DB.Exec(t, fmt.Sprintf("CREATE SCHEMA %q", schema))
			}

			migrate(released)
			written := 0 // for each tenant
			write := func() {
				sql := ""
				for _, schema := range schemas {
					sql += fmt.Sprintf("INSERT INTO %q.outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '1', 'Created', '%d');", schema, written)
				}
				f.DB.Exec(t, sql)
				written++
			}

			const namesSQL = `SELECT concat_ws('; ', (SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots WHERE NOT temporary),
				(SELECT string_agg(pubname || '=' || schemaname, ' ' ORDER BY pubname) FROM pg_publication_tables))`
			var names string
			for i, p := range append([]program{released, current}, released.turns()...) {
				if i == 2 { // the first run of the new version has no migration
					migrate(current)
				}

				relay := fixture.Program(t, p.path(t), environ, "run")
				fixture.Await(t, "the streams", func() bool { return strconv.Itoa(strings.Count(relay.Log(), `"msg":"streaming"`)) == c.slots })
				write()
				f.Events(t, written*len(schemas))
				if i == 0 {
					names = f.DB.Text(t, namesSQL)
				}

				write() // in flight during the shutdown
				relay.Stop(t)
				write()
				if got := f.DB.Text(t, namesSQL); got != names {
					t.Fatalf("run %d, %s: the slots and publications are %s, want %s", i+1, p, got, names)
				}

				for _, alarm := range []string{"WAL gap", "pipeline failed", "slot created"} {
					if i > 0 && strings.Contains(relay.Log(), alarm) {
						t.Errorf("run %d, %s, logged %q", i+1, p, alarm)
					}
				}
			}

			fixture.Program(t, current.path(t), environ, "run")
			write() // follows any duplicate, because all events share a key
			last := strconv.Itoa(written - 1)
			got := map[string][]string{}
			for n := written * len(schemas); slices.ContainsFunc(schemas, func(s string) bool { return !slices.Contains(got[s], last) }); n++ {
				clear(got)
				for _, r := range f.Events(t, n) {
					tenant, _ := harness.HeaderOf(r, "tenant")
					got[tenant] = append(got[tenant], string(r.Value))
				}
			}

			var want []string
			for n := range written {
				want = append(want, strconv.Itoa(n))
			}

			for _, schema := range schemas {
				if !slices.Equal(got[schema], want) {
					t.Errorf("%s has the events %v, want %v", schema, got[schema], want)
				}
			}
		})
	}
}
