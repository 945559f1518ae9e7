package operations

import (
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"

	"walrelay/test/harness"
)

// catalogue dumps, as one string, the database state that doctor must not change.
const catalogue = `SELECT concat_ws(E'\n',
	(SELECT string_agg(format('%s %s %s %s', oid, relname, relfilenode, relowner), E'\n' ORDER BY oid) FROM pg_class),
	(SELECT string_agg(r::text, E'\n' ORDER BY rolname) FROM pg_roles r), (SELECT string_agg(s::text, E'\n' ORDER BY s::text) FROM pg_db_role_setting s),
	(SELECT string_agg(p::text, E'\n' ORDER BY oid) FROM pg_publication p), (SELECT string_agg(p::text, E'\n' ORDER BY oid) FROM pg_publication_rel p),
	(SELECT string_agg(t::text, E'\n' ORDER BY oid) FROM pg_trigger t), (SELECT count(*) FROM pg_proc), (SELECT count(*) FROM pg_attribute),
	(SELECT string_agg(format('%s %s %s', slot_name, restart_lsn, confirmed_flush_lsn), E'\n' ORDER BY slot_name) FROM pg_replication_slots),
	(SELECT string_agg(format('%s = %s', name, setting), E'\n' ORDER BY name) FROM pg_settings),
	(SELECT string_agg(format('%s %s', sequencename, last_value), E'\n' ORDER BY sequencename) FROM pg_sequences),
	(SELECT string_agg(o::text, E'\n' ORDER BY id) FROM outbox o), (SELECT string_agg(s::text, E'\n') FROM walrelay_state s),
	(SELECT count(*) FROM outbox_dead_letter), (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'))`

func TestDoctorChangesNothing(t *testing.T) {
	kafka := harness.OwnKafka(t) // so that other tests cannot change the topic list
	c := newDeployment(t, kafka)
	c.db.Exec(t, "SELECT pg_create_logical_replication_slot('walrelay', 'pgoutput')")
	c.db.Exec(t,
		"INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) SELECT 'Order', n::text, 'OrderCreated', '{}' FROM generate_series(1, 10) n")

	topics := func() string {
		all, err := kadm.NewClient(kafka.Client(t)).ListTopicsWithInternal(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return fmt.Sprint(all.Names())
	}

	for _, delivery := range []string{"at-least-once", "exactly-once"} {
		before := c.db.Text(t, catalogue)
		had := topics()
		if bad, out := c.runDoctor(t, map[string]string{"RELAY_DELIVERY": delivery, "REPLICATION_FAILOVER": "false"}); len(bad) > 0 {
			t.Errorf("with %s:\n%s", delivery, out)
		}
		if after := c.db.Text(t, catalogue); after != before {
			t.Errorf("with %s the database changed: before\n%s\nafter\n%s", delivery, before, after)
		}
		if has := topics(); has != had {
			t.Errorf("with %s the topics changed from %s to %s", delivery, had, has)
		}
	}
}
