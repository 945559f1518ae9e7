package platforms

import (
	"slices"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// changeLog audits the outbox and the relay's own tables in a table with row-level security.
const changeLog = `CREATE TABLE change_log (relation text, operation text); GRANT INSERT ON change_log TO PUBLIC;
	ALTER TABLE change_log ENABLE ROW LEVEL SECURITY; CREATE POLICY append_only ON change_log FOR INSERT WITH CHECK (true);
	CREATE FUNCTION log_change() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO change_log VALUES (tg_table_name, tg_op); RETURN NULL; END';
	CREATE TRIGGER first BEFORE UPDATE OR DELETE ON outbox EXECUTE FUNCTION log_change();
	CREATE CONSTRAINT TRIGGER last AFTER UPDATE OR DELETE ON outbox INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION log_change();
	CREATE TRIGGER log AFTER INSERT OR UPDATE ON outbox_dead_letter FOR EACH ROW EXECUTE FUNCTION log_change();
	CREATE TRIGGER log AFTER INSERT OR UPDATE ON walrelay_state FOR EACH ROW EXECUTE FUNCTION log_change()`

const pendingOrder = "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '1', 'Created', '{}')"

func TestTriggersWriteToATableWithAPolicy(t *testing.T) {
	t.Parallel()
	for mode, after := range map[string]string{"auto": "mark", "wal": "delete", "polling": "mark"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_MODE", mode), fixture.Set("RELAY_AFTER_PUBLISH", after))
			f.DB.Exec(t, changeLog+";"+pendingOrder)
			r := f.Relay(t).Ready(t)
			f.Events(t, 1)

			f.DB.Exec(t, pendingOrder+"; INSERT INTO outbox (aggregate_type, aggregate_id, event_type, topic) VALUES ('Order', '2', 'Created', 'not a topic')")
			fixture.Await(t, "every event is settled", func() bool { return open(t, f) == "0" })
			r.Stop(t)
			if n := len(f.ReadAll(t)); n != 2 || strings.Contains(r.Log(), "row-level security") {
				t.Errorf("Kafka has %d records, want 2; the log is\n%s", n, r.Log())
			}
			if got := f.DB.Text(t, "SELECT count(DISTINCT relation) FROM change_log"); got != "3" {
				t.Errorf("%s tables were audited, want 3", got)
			}
		})
	}
}

func TestDoctorFindsAPolicyThatRejectsATrigger(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	f.UseRelayRole(t)
	f.DB.Exec(t, changeLog+";"+pendingOrder)

	expect := func(status, text string) {
		t.Helper()
		findings := f.Doctor(t)
		if !slices.ContainsFunc(findings, func(x fixture.Finding) bool { return x.Status == status && strings.Contains(x.Text, text) }) {
			t.Errorf("no finding is %s with %q: %v", status, text, findings)
		}
	}
	expect("ok", "tested and rolled back")
	f.DB.Exec(t, "DROP POLICY append_only ON change_log")
	expect("fail", `violates row-level security policy for table "change_log"`)
}

// The row must not pass for one that the application has deleted.
func TestRowSecurityIsEnabledUnderARunningRelay(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"wal", "polling"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_MODE", mode))
			f.DB.Exec(t, changeLog)
			r := f.Relay(t).Ready(t)
			f.DB.Exec(t, pendingOrder)
			fixture.Await(t, "the event is settled", func() bool { return open(t, f) == "0" })

			f.DB.Exec(t, "ALTER TABLE outbox ENABLE ROW LEVEL SECURITY;"+pendingOrder)
			if err := r.Wait(t); err == nil || !strings.Contains(err.Error(), "level security") {
				t.Errorf("the relay exited with %v", err)
			}
		})
	}
}

func TestCommandsReportHiddenRows(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("HTTP_ADDR", "off"))
	role := f.UseRelayRole(t)
	f.DB.Exec(t, pendingOrder+"; ALTER TABLE outbox ENABLE ROW LEVEL SECURITY")

	run := func(command string) string {
		b := fixture.Command(t, f.Environ(), strings.Fields(command)...)
		b.Code(t)
		return strings.Join(strings.Fields(b.Log()), " ")
	}

	const hides = "row level security hides rows of table public.outbox"
	for command, wrong := range map[string]string{
		"status --json": `"pending": 0`, "inspect outbox": "is empty", "audit --since 1h": "0 events", "replay --all --dry-run": "0 events",
	} {
		if out := run(command); !strings.Contains(out, hides) || strings.Contains(out, wrong) {
			t.Errorf("%s prints: %s", command, out)
		}
	}

	f.DB.Exec(t, "CREATE POLICY relay ON outbox TO "+role+" USING (true)")
	for command, want := range map[string]string{"status --json": `"pending": 1`, "inspect outbox": "TREATED AS"} {
		if out := run(command); strings.Contains(out, hides) || !strings.Contains(out, want) {
			t.Errorf("with a policy, %s prints: %s", command, out)
		}
	}
}
