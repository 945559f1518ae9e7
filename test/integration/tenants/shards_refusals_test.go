package tenants

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/relay"
	"walrelay/test/harness"
	"walrelay/test/staterow"
)

func TestReshardRequiresTheSettingsOfTheRelays(t *testing.T) {
	t.Parallel()
	const settings = "RELAY_DELIVERY=exactly-once RELAY_AFTER_PUBLISH=mark"
	f := newFixture(t, "RELAY_MODE=polling")
	start(t, f, 1).await(t, "polling").stop(t)
	f.DB.Exec(t, "DELETE FROM walrelay_state WHERE snapshot LIKE '%after_publish%'") // as after an earlier release
	command(t, f, 1, "a relay of this release", "reshard", "2")
	start(t, f, 1).await(t, "polling").stop(t)
	setenv(f, settings)
	g := start(t, f, 1).await(t, "polling")
	g.stop(t)
	if s := g[0].Status(); s.AllTopics > 0 {
		t.Errorf("no event was published, but the status lists the topics %v", s.Topics)
	}

	for _, count := range []string{"2", "3"} { // the two shards never have a leader
		for _, other := range []string{"RELAY_DELIVERY=at-least-once", "RELAY_AFTER_PUBLISH=delete"} {
			setenv(f, other)
			command(t, f, 1, "last ran with "+settings, "reshard", count)
			setenv(f, settings)
		}
		command(t, f, 0, "now has "+count, "reshard", count)
	}

	s, err := relay.Admin(f.Config(t).RelayOptions()).Peek(t.Context())
	if err != nil || len(s.ToDo) != 1 || !strings.HasPrefix(s.ToDo[0].Command, "export RELAY_SHARDS=3") {
		t.Errorf("with the old count: got the actions %v and %v, want only the new setting", s.ToDo, err)
	}
}

// New shards would start from the table, and never report the events that were lost with the slot.
func TestReshardRefusesALostSlotIfTheApplicationDeletesRows(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	g := start(t, f, 1).await(t, "streaming")
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', 'a', 'created', '{}'); DELETE FROM outbox")
	awaitSQL(t, f, "1", "SELECT count(*) FROM walrelay_state WHERE shard = "+staterow.SlotRecord+
		" AND split_part(snapshot, ' ', 3) ~ '[1-9]'") // SlotRecord.DeletedAt

	g.stop(t)
	awaitSQL(t, f, "0", countSlots+" AND active")
	f.DB.Exec(t, "SELECT pg_drop_replication_slot('"+f.Slot+"')")
	command(t, f, 1, "the application deletes rows", "reshard", "2")
}

func TestStreamingShardsRequireRowFilters(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "RELAY_MODE=polling") // not skipped on PostgreSQL 14
	w := f.Writer(t)
	setenv(f, "RELAY_MODE=wal")
	phase := "streaming"
	if harness.Postgres(t).Major < 15 {
		const refusal = "which PostgreSQL 14 lacks"
		command(t, f, 1, refusal, "reshard", "2")
		for _, r := range start(t, f, 2) {
			if err := r.Wait(t); !strings.Contains(fmt.Sprint(err), refusal) {
				t.Errorf("the relay returned %v, want %q", err, refusal)
			}
		}

		setenv(f, "RELAY_MODE=polling")
		command(t, f, 0, "now has 2 shards", "reshard", "2")
		phase = "polling"
	}
	start(t, f, 2).await(t, phase)

	write(t, w)
	command(t, f, 0, "now has 3 shards", "reshard", "3")
	write(t, w)
	g := start(t, f, 3).await(t, phase)
	f.Settled(t)
	g.stop(t)
	verifyOnce(t, f, w.Committed())
}
