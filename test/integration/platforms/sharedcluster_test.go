package platforms

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"walrelay/internal/localdev"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// takeDefaultSlotName creates the slot of another service's relay.
func takeDefaultSlotName(t *testing.T, server *harness.Server) {
	t.Helper()
	other := &harness.Database{Server: server, Name: "postgres"}
	other.Exec(t, "SELECT pg_create_logical_replication_slot('walrelay', 'pgoutput')")
}

// switchOver exchanges the roles of the servers, and points the fixture at the new primary.
func (p *pair) switchOver(t *testing.T) {
	t.Helper()
	p.await(t, "1", "SELECT count(*) FROM pg_stat_replication WHERE application_name = 'standby' AND state = 'streaming'")
	former := p.primary.Control()
	if err := former.Stop(t.Context(), localdev.Fast); err != nil {
		t.Fatal(err)
	}

	p.primary, p.standby = p.standby, p.primary
	p.DB = &harness.Database{Server: p.primary, Name: p.DB.Name}
	p.DB.Exec(t, "SELECT pg_promote()")

	if err := os.WriteFile(filepath.Join(former.Dir(), "data", "standby.signal"), nil, 0o644); err != nil {
		t.Fatal(err)
	}

	former.Configure(map[string]string{
		"primary_conninfo":  fmt.Sprintf("host=127.0.0.1 port=%d user=postgres application_name=standby", p.primary.Control().Port()),
		"primary_slot_name": "",
	})
	if err := former.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// streamEvent runs a relay until it has streamed one event.
func (p *pair) streamEvent(t *testing.T, key string) {
	t.Helper()
	relay := p.Binary(t)
	awaitStreams(t, relay, 1)
	p.DB.Exec(t, insertEvent(key, "NULL"))
	p.Settled(t)
	relay.Stop(t)
}

// expectCautionWithKeep checks doctor's advice for a former slot that the table cannot replace.
func expectCautionWithKeep(t *testing.T, f *fixture.Fixture, slot string) {
	t.Helper()
	f.Setenv("RELAY_MODE", "wal")
	defer f.Setenv("RELAY_MODE", "")
	f.Setenv("RELAY_AFTER_PUBLISH", "keep")
	defer f.Setenv("RELAY_AFTER_PUBLISH", "mark")

	found := expectFinding(t, f, "other hosts", "warn", slot)
	if len(found.Fix) != 2 || !strings.Contains(found.Fix[0].Text, "only copy") {
		t.Errorf("doctor advises %+v, want a caution before the slot is dropped", found.Fix)
	}
}

// Another service has the default slot name on the first server, but not on the second.
func TestSwitchingBackResendsNothing(t *testing.T) {
	t.Parallel()
	for name, switchOver := range map[string]func(*testing.T, *pair, string){
		"drop the former slot": func(t *testing.T, p *pair, slot string) {
			p.switchOver(t)
			p.streamEvent(t, "meanwhile")

			expectCautionWithKeep(t, p.Fixture, slot)

			found := expectFinding(t, p.Fixture, "other hosts", "warn", slot)
			if len(found.Fix) == 0 {
				t.Fatal("doctor suggests no fix")
			}

			_, statement, _ := strings.Cut(found.Fix[0].Text, "run there: ")
			former := &harness.Database{Server: p.standby, Name: "postgres"}
			former.Exec(t, statement)
			expectFinding(t, p.Fixture, "other hosts", "ok", "no other host")
		},
		"keep the names": func(t *testing.T, p *pair, slot string) {
			p.Setenv("REPLICATION_SLOT", slot) // the fixture sets REPLICATION_PUBLICATION
			p.switchOver(t)
			p.streamEvent(t, "meanwhile")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newAsynchronousPair(t)
			p.Setenv("REPLICATION_SLOT", "")
			takeDefaultSlotName(t, p.primary)
			p.streamEvent(t, "before")

			switchOver(t, p, p.DB.Text(t, "SELECT slot_name FROM pg_replication_slots WHERE database = current_database()"))
			p.switchOver(t)
			p.streamEvent(t, "after")

			if records := p.ReadAll(t); len(records) != 3 {
				t.Errorf("Kafka has %d records of 3 events", len(records))
			}
		})
	}
}

func TestStandbyFollowsTheNameOfTheSlot(t *testing.T) {
	t.Parallel()
	server := harness.Fresh(t, harness.NoSync())
	f := fixture.New(t, fixture.On(server))
	leader := f.Binary(t)
	awaitStreams(t, leader, 1)

	// A wrong name makes the standby unready. It then repeats its verification after seconds instead of a minute.
	f.Setenv("REPLICATION_SLOT", "")
	standby := f.Binary(t)
	fixture.Await(t, "the standby blames its setting", func() bool { return strings.Contains(standby.Log(), "restore REPLICATION_SLOT") })

	standby.Pause(t)
	leader.Stop(t)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "f", "SELECT active FROM pg_replication_slots")
	f.DB.Exec(t, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
	takeDefaultSlotName(t, server)
	leader = f.Binary(t)
	awaitStreams(t, leader, 1)

	standby.Continue(t)
	standby.Ready(t).Stop(t)
	leader.Stop(t)
}
