package upgrades

import (
	"regexp"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// restoreUnderAnotherName continues in a copy of the database. Like a dump, the copy has no slot.
func (in *installation) restoreUnderAnotherName() {
	in.t.Helper()
	old := in.DB
	in.await("0", "SELECT count(*) FROM pg_replication_slots WHERE database = current_database() AND active")
	old.Exec(in.t, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE database = current_database()")
	old.Server.Database(in.t).Exec(in.t, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '"+old.Name+"'")
	url := in.Config(in.t).Database.URL
	in.DB = old.Server.Database(in.t, "TEMPLATE "+old.Name)
	in.Setenv("DATABASE_URL", strings.Replace(url, old.Name, in.DB.Name, 1))
}

// publishOne runs a relay until it has published a new event.
func (in *installation) publishOne() {
	in.t.Helper()
	b := in.Binary(in.t).Ready(in.t)
	in.write()
	in.await("0", "SELECT count(*) FROM outbox WHERE published_at IS NULL")
	b.Stop(in.t)
}

var serviceChoice = regexp.MustCompile(`ROUTER_SERVICE=(\S+)`)

func TestRestoreUnderAnotherName(t *testing.T) {
	t.Parallel()
	const reason = "without ROUTER_SERVICE, that would rename its topics"
	for name, c := range map[string]struct {
		settings string
		before   func(*installation)
	}{
		"streaming": {},
		"resharded": {settings: "RELAY_MODE=polling", before: func(in *installation) {
			in.command(0, "reshard", "2")
			in.set("RELAY_SHARDS=2")
		}},
		// Earlier releases store no name. Adding it must preserve the other fields of the row.
		"upgraded": {settings: "RELAY_MODE=polling", before: func(in *installation) {
			in.DB.Exec(in.t, `UPDATE walrelay_state SET snapshot = snapshot::jsonb - 'database' - 'service' || '{"other": 1}' WHERE shard = `+staterow.Settings)
			in.publishOne()
			in.await("1", "SELECT snapshot::json ->> 'other' FROM walrelay_state WHERE shard = "+staterow.Settings)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			in := install(t, "ROUTER_SERVICE= "+c.settings)
			in.publishOne()
			if c.before != nil {
				c.before(in)
			}

			in.restoreUnderAnotherName()
			waiting, fix := in.expectWait(reason)
			waiting.Stop(t)
			choices := serviceChoice.FindAllStringSubmatch(fix, -1)
			if len(choices) != 2 || choices[0][1] != in.Service || choices[1][1] != strings.ReplaceAll(in.DB.Name, "_", "-") {
				t.Fatalf("the fix is %q", fix)
			}

			unset := in.set(choices[0][0])
			fixture.Contains(t, in.command(0, "accept", "--yes"), "may be a copy")
			in.publishOne()
			in.awaitEvents() // on the topics of the first database
			in.command(0, "replay", "--all", "--dry-run")

			unset() // as on another host
			waiting, _ = in.expectWait(reason)
			waiting.Stop(t)
			for _, command := range []string{"audit", "audit --event-id 0190b5f0-3c1e-7a52-8f7e-2b1d6c9a4e11", "replay --all", "slot recover --yes"} {
				fixture.Contains(t, in.command(1, strings.Fields(command)...), reason, choices[0][0])
			}
			in.command(0, "dead-letter", "list") // it uses no topic
		})
	}
}

func TestRestoreOfTenantsUnderAnotherName(t *testing.T) {
	t.Parallel()
	in := install(t, "ROUTER_SERVICE= RELAY_MODE=polling")
	in.set("OUTBOX_TABLES=public.outbox REPLICATION_SLOT= REPLICATION_PUBLICATION=")
	in.publishOne()
	in.restoreUnderAnotherName()
	in.write()
	b := in.Binary(t)
	fixture.Await(t, "the relay refuses the table", func() bool { return strings.Contains(b.Log(), "ROUTER_SERVICE="+in.Service+" ") })
	in.await("1", "SELECT count(*) FROM outbox WHERE published_at IS NULL")
	fixture.Contains(t, in.command(1, "audit"), "ROUTER_SERVICE="+in.Service+" ")
}

func TestMigrateSuggestsTheService(t *testing.T) {
	t.Parallel()
	for settings, suggests := range map[string]bool{"ROUTER_SERVICE=": true, "ROUTER_SERVICE=shop": false, "ROUTER_SERVICE= ROUTER_TOPIC=events": false} {
		in := &installation{Fixture: fixture.New(t, fixture.Bare()), t: t}
		in.set(settings)
		if out := in.command(0, "migrate", "up"); strings.Contains(out, "set ROUTER_SERVICE="+in.Service+" ") != suggests {
			t.Errorf("with %s, migrate up prints:\n%s", settings, out)
		}
	}
}
