package operations

import (
	"net"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"

	"walrelay/test/harness"
)

// mistake is a misconfiguration and the finding that it must cause.
type mistake struct {
	name        string
	sql         []string                      // setup, run as superuser
	restart     bool                          // restart PostgreSQL after sql
	env         map[string]string             // of the relay
	do          func(*testing.T, *deployment) // further setup
	want        string                        // prefix of the finding
	contains    string                        // substring of the finding
	todo        string                        // checklist item that is open until the fix is applied
	cleanup     string                        // SQL that restores the deployment
	from, until int                           // applicable PostgreSQL major versions; 0 is unbounded
}

var mistakes = []mistake{
	{name: "no logical decoding", sql: []string{"ALTER SYSTEM SET wal_level = 'replica'"}, restart: true,
		want: "fail  wal_level", contains: "is replica", until: 18},
	{name: "no limit for slots", sql: []string{"ALTER SYSTEM SET max_slot_wal_keep_size = -1", "SELECT pg_reload_conf()"},
		want: "warn  wal limit", contains: "disk is full", todo: "wal limit"},
	{name: "no free slot", sql: []string{"SELECT pg_create_physical_replication_slot('standby')", "ALTER SYSTEM SET max_replication_slots = 1"}, restart: true,
		want: "fail  slots", contains: "all 1 replication slots", cleanup: "SELECT pg_drop_replication_slot('standby')"},
	{name: "no walsenders", sql: []string{"ALTER SYSTEM SET max_wal_senders = 0"}, restart: true, want: "fail  replication", contains: "max_wal_senders is 0"},
	{name: "idle slots expire", from: 18, sql: []string{"ALTER SYSTEM SET idle_replication_slot_timeout = '1h'"}, restart: true,
		want: "warn  idle slot", contains: "idle_replication_slot_timeout"},
	{name: "role lacks REPLICATION", sql: []string{"ALTER ROLE walrelay NOREPLICATION"},
		want: "fail  replication", contains: `role "walrelay" lacks the REPLICATION attribute`},
	{name: "role lacks UPDATE", sql: []string{"REVOKE UPDATE (published_at) ON outbox FROM walrelay"},
		want: "fail  rights", contains: `lacks UPDATE ("published_at")`},
	{name: "role lacks schema USAGE", sql: []string{"REVOKE USAGE ON SCHEMA public FROM public, walrelay"},
		want: "fail  rights", contains: `lacks USAGE on schema "public"`, cleanup: "GRANT USAGE ON SCHEMA public TO public"},
	{name: "row level security", sql: []string{"ALTER TABLE outbox ENABLE ROW LEVEL SECURITY"},
		want: "fail  row security", contains: "would never be published", cleanup: "DROP POLICY walrelay ON outbox; ALTER TABLE outbox DISABLE ROW LEVEL SECURITY"},
	{name: "role cannot write the state table", sql: []string{"REVOKE INSERT ON walrelay_state FROM walrelay"},
		want: "warn  state", contains: `role "walrelay" lacks privileges on the state table`},
	{name: "role lacks DELETE", env: map[string]string{"OUTBOX_RETENTION": "24h"},
		want: "warn  retention", contains: "lacks the DELETE privilege", cleanup: "REVOKE DELETE ON outbox FROM walrelay"},
	{name: "misspelt table", env: map[string]string{"OUTBOX_TABLE": "outbx"},
		want: "fail  table", contains: "public.outbox looks like an outbox"},
	{name: "a trigger rejects the update", sql: []string{`CREATE FUNCTION frozen() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'events are final'; END $$;
		CREATE TRIGGER frozen BEFORE UPDATE ON outbox FOR EACH ROW EXECUTE FUNCTION frozen()`, insertOrder},
		want: "fail  triggers", contains: "events are final", cleanup: "DROP FUNCTION frozen CASCADE; UPDATE outbox SET published_at = now()"},
	{name: "another publication requires a replica identity",
		sql:  []string{"ALTER TABLE outbox REPLICA IDENTITY NOTHING; CREATE PUBLICATION other FOR TABLE outbox"},
		want: "fail  triggers", contains: "replica identity", cleanup: "DROP PUBLICATION other; ALTER TABLE outbox REPLICA IDENTITY DEFAULT"},
	{name: "publication without the table", sql: []string{"ALTER PUBLICATION walrelay DROP TABLE outbox"},
		want: "fail  publication", contains: "does not include public.outbox"},
	{name: "publication without inserts", sql: []string{"ALTER PUBLICATION walrelay SET (publish = 'truncate')"},
		want: "fail  publication", contains: "does not publish inserts"},
	{name: "publication without columns", from: 15,
		sql:  []string{"ALTER PUBLICATION walrelay DROP TABLE outbox; ALTER PUBLICATION walrelay ADD TABLE outbox (id, event_id, payload)"},
		want: "fail  publication", contains: "omits columns: aggregate_type"},
	{name: "slot of another tool", sql: []string{"SELECT pg_create_logical_replication_slot('walrelay', 'test_decoding')"},
		want: "fail  slot ", contains: "test_decoding", cleanup: "SELECT pg_drop_replication_slot('walrelay')"},
	{name: "slot older than its publication", until: 17,
		sql: []string{"DROP PUBLICATION walrelay", "SELECT pg_create_logical_replication_slot('walrelay', 'pgoutput')"},
		do: func(t *testing.T, c *deployment) {
			c.db.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, published_at) VALUES ('Order', '2', 'OrderCreated', '{}', now())")
			c.db.Exec(t, "CREATE PUBLICATION walrelay FOR TABLE outbox WITH (publish = 'insert', publish_via_partition_root = true)")
		},
		want: "fail  slot ", contains: "is older than publication"},
	{name: "a transaction that stays open", do: func(t *testing.T, c *deployment) {
		if _, err := c.db.Connect(t).Exec(t.Context(), "BEGIN; SELECT pg_current_xact_id()"); err != nil {
			t.Fatal(err)
		}
	}, want: "warn  transactions", contains: `of "postgres"`},
	{name: "an inactive slot retains WAL", sql: []string{"SELECT pg_create_logical_replication_slot('debezium', 'test_decoding')"},
		do: func(t *testing.T, c *deployment) {
			for range 18 { // 16 MiB segments
				c.db.Exec(t, "SELECT pg_logical_emit_message(false, 'test', ''); SELECT pg_switch_wal()")
			}
		}, want: "warn  other slots", contains: `"debezium" (test_decoding) is inactive`},
	{name: "a table full of old rows", sql: []string{
		"INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) SELECT 'Order', n::text, 'OrderCreated', '{}' FROM generate_series(1, 10001) n",
	},
		want: "fail  rows", contains: "more than 10000 unpublished rows", cleanup: "DELETE FROM outbox WHERE published_at IS NULL"},
	{name: "address in use", do: func(t *testing.T, c *deployment) {
		taken, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { taken.Close() })
		c.env["HTTP_ADDR"] = taken.Addr().String()
		t.Cleanup(func() { c.env["HTTP_ADDR"] = "127.0.0.1:0" })
	}, want: "fail  http", contains: "another program listens"},
	{name: "missing topic with creation disabled", env: map[string]string{"KAFKA_TOPIC_CREATE": "false"},
		want: "fail  topics", contains: "does not exist, and KAFKA_TOPIC_CREATE is false"},
	{name: "min ISR above the replication factor", do: func(t *testing.T, c *deployment) { c.configure(t, "min.insync.replicas", "2") },
		want: "warn  replicas", contains: "fewer copies than configured"},
	{name: "topic with a small limit", do: func(t *testing.T, c *deployment) { c.configure(t, "max.message.bytes", "10000") },
		want: "warn  message size", contains: "larger rows would be dead-lettered"},
	{name: "more replicas than brokers", env: map[string]string{"KAFKA_TOPIC_REPLICATION_FACTOR": "3", "ROUTER_SERVICE": "new"},
		want: "fail  topics", contains: "INVALID_REPLICATION_FACTOR"},
}

// configure changes a setting of the deployment's topic, which an earlier subtest created.
func (d *deployment) configure(t *testing.T, name, value string) {
	t.Helper()
	if err := alter(t.Context(), kadm.NewClient(d.kafka.Client(t)), d.env["ROUTER_SERVICE"]+".order.created", name, value); err != nil {
		t.Fatal(err)
	}
}

func TestDoctorFindsEachMistake(t *testing.T) {
	c := newDeployment(t, harness.Kafka(t))
	if bad, out := c.runDoctor(t, nil); len(bad) > 0 {
		t.Fatalf("findings for a correct deployment:\n%s", out)
	}
	for _, m := range mistakes {
		t.Run(strings.ReplaceAll(m.name, " ", "-"), func(t *testing.T) { c.testMistake(t, m) })
	}
	t.Run("at-a-provider", func(t *testing.T) { c.atProvider(t) })
}

// atProvider imitates Amazon RDS, which allows neither ALTER SYSTEM nor the REPLICATION attribute.
func (d *deployment) atProvider(t *testing.T) {
	for _, statement := range []string{
		"CREATE ROLE rds_superuser", "CREATE ROLE rds_replication", "ALTER ROLE walrelay NOREPLICATION",
		"ALTER SYSTEM SET wal_level = 'replica'", "ALTER SYSTEM SET max_slot_wal_keep_size = -1",
	} {
		d.db.Exec(t, statement)
	}

	d.restart(t)
	bad, out := d.runDoctor(t, nil)
	fixes := []string{`psql> GRANT rds_replication TO "walrelay";`, "do    set max_slot_wal_keep_size = 12288 in the parameter group"}
	if d.server.Major < 19 { // later versions stream with wal_level=replica
		fixes = append(fixes, "do    set rds.logical_replication = 1 in the parameter group")
	}
	if len(bad) != len(fixes) || strings.Contains(out, "ALTER") {
		t.Errorf("want %d lines, and nothing that RDS refuses:\n%s", len(fixes), out)
	}

	for _, want := range append(fixes, "PostgreSQL 1", ", Amazon RDS") {
		if !strings.Contains(out, want) {
			t.Errorf("%q is missing:\n%s", want, out)
		}
	}

	// Only Amazon's build of PostgreSQL lets the members of that role replicate, so the finding remains here.
	for _, f := range bad {
		if strings.HasPrefix(f.line, "fail  replication") {
			d.applyFix(t, f, nil)
		}
	}
	if d.db.Text(t, "SELECT pg_has_role('walrelay', 'rds_replication', 'USAGE')::text") != "true" {
		t.Error("the GRANT has not made the relay's role a member of rds_replication")
	}
}

// testMistake applies a mistake, requires it to be the only finding, and applies the printed fix.
func (d *deployment) testMistake(t *testing.T, m mistake) {
	if d.server.Major < m.from || m.until != 0 && d.server.Major > m.until {
		t.Skipf("not on PostgreSQL %d", d.server.Major)
	}

	for _, statement := range m.sql {
		d.db.Exec(t, statement)
	}
	if m.restart {
		d.restart(t)
	}
	if m.do != nil {
		m.do(t, d)
	}

	bad, out := d.runDoctor(t, m.env)
	if len(bad) != 1 || !strings.HasPrefix(bad[0].line, m.want) || !strings.Contains(bad[0].line, m.contains) {
		t.Errorf("want one line, %q with %q:\n%s", m.want, m.contains, out)
	}
	if m.todo != "" && !strings.Contains(out, "\ntodo  "+m.todo) {
		t.Errorf("the checklist lacks %q:\n%s", m.todo, out)
	}

	more := m.env
	for _, f := range bad {
		more = d.applyFix(t, f, more)
	}
	if bad, out := d.runDoctor(t, more); len(bad) > 0 || m.todo != "" && strings.Contains(out, "\ntodo  "+m.todo) {
		t.Errorf("problems remain after applying the fixes:\n%s", out)
	}
	if m.cleanup != "" {
		d.db.Exec(t, m.cleanup)
	}
}
