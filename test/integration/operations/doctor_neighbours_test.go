package operations

import (
	"slices"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

func warns(findings []fixture.Finding, text string) bool {
	return slices.ContainsFunc(findings, func(f fixture.Finding) bool { return f.Status == "warn" && strings.Contains(f.Text, text) })
}

// Hibernate stores a field with @Lob as a large object, and writes its number to the column.
func TestPayloadsThatAreLargeObjects(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Payload("text"))
	const insert = "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '1', 'Created', "
	for _, step := range []struct {
		sql  string
		want bool
	}{
		{insert + "'1'), ('Order', '1', 'Created', '9999999999'), ('Order', '1', 'Created', '{}'), ('Order', '1', 'Created', repeat('7', 99999))", false},
		{insert + "lo_from_bytea(0, '{}'))", true},
		{"UPDATE outbox SET payload = convert_from(lo_get(payload::oid), 'UTF8') WHERE id = 5", false},
	} {
		f.DB.Exec(t, step.sql)
		findings := f.Doctor(t)
		inspect := fixture.Command(t, f.Environ(), "inspect", "outbox")
		inspect.Code(t)
		if warns(findings, "large objects") != step.want || strings.Contains(strings.Join(strings.Fields(inspect.Log()), " "), "large objects") != step.want {
			t.Errorf("after %.90s, want a warning: %v\n%+v\n%s", step.sql, step.want, findings, inspect.Log())
		}
	}
}

func TestDoctorKeepsWalsendersForBackups(t *testing.T) {
	t.Parallel()
	on := fixture.On(harness.Fresh(t, harness.NoSync(), harness.Setting("max_wal_senders", "3"), harness.Setting("max_replication_slots", "2")))
	f := fixture.New(t, on)
	if findings := f.Doctor(t); warns(findings, "pg_basebackup") {
		t.Errorf("one relay leaves enough: %+v", findings)
	}

	findings := fixture.Doctor(t, append(f.Environ(), "RELAY_SHARDS=2"))
	if !warns(findings, "max_wal_senders leaves 1 of 3: pg_basebackup needs 2") || !warns(findings, "max_replication_slots leaves 0 of 2: pg_basebackup needs 1") {
		t.Errorf("two shards: %+v", findings)
	}
	fixture.New(t, on).Relay(t).Ready(t)
	if findings := f.Doctor(t); !warns(findings, "max_wal_senders leaves 1 of 3") {
		t.Errorf("beside another relay: %+v", findings)
	}
}
