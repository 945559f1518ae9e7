package operations

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"walrelay/test/harness"
)

func TestDoctorChecksMessages(t *testing.T) {
	c := newDeployment(t, harness.Kafka(t))
	maps.Copy(c.env, map[string]string{"REPLICATION_MESSAGE_PREFIX": "outbox", "RELAY_AFTER_PUBLISH": "keep", "RELAY_KEEP_DEAD_LETTERS": "true"})
	admin := map[string]string{"DATABASE_URL": c.db.URL()}

	// slotPrints requires exactly these warnings and failures, each given as its start and a substring.
	expect := func(env map[string]string, want ...string) []finding {
		t.Helper()
		bad, out := c.runDoctor(t, env)
		if !slices.EqualFunc(bad, want, func(f finding, want string) bool {
			start, text, _ := strings.Cut(want, ": ")
			return strings.HasPrefix(f.line, start) && strings.Contains(f.line, text)
		}) {
			t.Fatalf("want %q:\n%s", want, out)
		}
		return bad
	}

	const public, noSlot = "warn  emit privilege: can forge events", "warn  message slot: does not exist"
	c.db.Exec(t, "CREATE ROLE shop_owner; CREATE ROLE service; ALTER TABLE outbox OWNER TO shop_owner; TRUNCATE outbox")
	expect(nil, "warn  emit function: is not installed", public, noSlot)

	c.shell(t, admin, "walrelay migrate up")
	expect(nil, public, noSlot)
	if slots := c.db.Text(t, "SELECT count(*) FROM pg_replication_slots"); slots != "0" {
		t.Fatalf("doctor created %s slots", slots)
	}
	c.shell(t, nil, "walrelay slot create --yes")
	c.applyFix(t, expect(nil, public)[0], nil)
	expect(nil)

	c.db.Exec(t, "GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA public TO service")
	service := c.db.Connect(t)
	if _, err := service.Exec(t.Context(), "SET ROLE service; SELECT outbox_emit('Order', '1', 'OrderCreated', '{}')"); err != nil {
		t.Errorf("outbox_emit after the REVOKE: %v", err)
	}

	for _, typ := range []string{"text", "bytea"} {
		_, err := service.Exec(t.Context(), "SELECT pg_logical_emit_message(true, 'outbox', '{}'::"+typ+")")
		if err == nil || !strings.Contains(err.Error(), "permission denied") {
			t.Errorf("a direct call with %s after the REVOKE: %v", typ, err)
		}
	}

	for role, want := range map[string]string{"shop_owner": "fail  emit privilege: its owner", "walrelay": "warn  emit privilege: notes its position"} {
		c.db.Exec(t, "REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA pg_catalog FROM "+role)
		c.applyFix(t, expect(nil, want)[0], nil)
	}

	for prefix, want := range map[string]string{"": "fail  messages: would never be published", "other": `fail  emit function: prefix "outbox" instead`} {
		env := map[string]string{"REPLICATION_MESSAGE_PREFIX": prefix}
		expect(c.applyFix(t, expect(env, want)[0], env))
	}
	expect(map[string]string{"REPLICATION_SLOT": "other"}, noSlot)

	c.db.Exec(t, "ALTER TABLE outbox ADD region text")
	expect(nil, "warn  emit function: generated for other columns")
	c.shell(t, admin, "walrelay migrate up")
	expect(nil)

	c.db.Exec(t, "CREATE DOMAIN required AS text NOT NULL DEFAULT ''; ALTER TABLE outbox ADD tenant required")
	expect(nil, "fail  messages: NOT NULL domain")
	c.db.Exec(t, "ALTER TABLE outbox DROP tenant")

	if _, out := c.runDoctor(t, nil); !strings.Contains(out, "invalidates it and its unpublished messages are lost") {
		t.Errorf("max_slot_wal_keep_size is not explained:\n%s", out)
	}
	if c.server.Major < 17 {
		c.db.Exec(t, "SELECT pg_create_physical_replication_slot('standby')")
		expect(nil, "warn  message failover: the server has standbys")
		return
	}

	env := map[string]string{"REPLICATION_FAILOVER": "false"}
	c.db.Exec(t, "SELECT pg_drop_replication_slot('walrelay')")
	c.shell(t, env, "walrelay slot create --yes")
	expect(env, "warn  message failover: is not a failover slot")
}
