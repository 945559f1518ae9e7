package tenants

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// newFleet returns polled tenants on the shared server. They have no slots, so they need no server of their own.
func newFleet(t *testing.T, schemas ...string) tenants {
	t.Helper()
	f := fixture.New(t, fixture.Bare())
	ts := tenants{f, slices.Clip(append(f.Environ(),
		"REPLICATION_SLOT=", "REPLICATION_PUBLICATION=", "RELAY_MODE=polling", "OUTBOX_TABLES=t_*.outbox", "ROUTER_TOPIC={service}.{schema}"))}
	ts.add(t, schemas...)
	return ts
}

// lockTable locks a table until the returned function is called.
func (ts tenants) lockTable(t *testing.T, table string) (unlock func()) {
	t.Helper()
	conn := ts.DB.Connect(t)
	exec := func(sql string) {
		if _, err := conn.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	exec("BEGIN; LOCK TABLE " + table)
	return func() { exec("ROLLBACK") }
}

func commandOutput(t *testing.T, env []string, command string, code int) string {
	t.Helper()
	b := fixture.Command(t, env, strings.Fields(command)...)
	if got := b.Code(t); got != code {
		t.Fatalf("%s: exit code %d, want %d", command, got, code)
	}
	return b.Log()
}

// wantJSONLines compares the pipeline and one other field of each JSON line in an output.
func wantJSONLines(t *testing.T, output, field, want string) {
	t.Helper()
	var got []string
	for line := range strings.Lines(output) {
		var object map[string]any
		if json.Unmarshal([]byte(line), &object) == nil && object["level"] == nil {
			got = append(got, fmt.Sprint(object["pipeline"], "=", object[field]))
		}
	}
	if strings.Join(got, " ") != want {
		t.Errorf("%s is %q, want %q:\n%s", field, got, want, output)
	}
}

func TestFleetPausesAndResumes(t *testing.T) {
	t.Parallel()
	ts := newFleet(t, "t_a", "t_b", "t_c")
	run(t, ts.env, "pause --pipeline=", 2, "--pipeline is empty")
	run(t, ts.env, "pause --topic {schema}.x", 2, "the full name of a topic")
	run(t, ts.env, "pause --pipeline t_c.outbox --wait 0s", 0)
	p := fixture.Command(t, ts.env, "run").Ready(t)

	run(t, ts.env, "pause", 0, "paused 3 tables", "Already paused, and also resumed by that command: t_c.outbox")
	const requests = "SELECT count(*) FROM (TABLE t_a.walrelay_state UNION ALL TABLE t_b.walrelay_state UNION ALL TABLE t_c.walrelay_state) s"
	if got := ts.DB.Text(t, requests+" WHERE paused_at IS NOT NULL AND NOT pause_asked"); got != "3" {
		t.Errorf("pause returned when %s of 3 tables had applied it", got)
	}

	ts.DB.Exec(t, insertInto("t_b"))
	run(t, ts.env, "pause --status", 0, "1, in the outbox", "3 of 3 tables paused")
	run(t, ts.env, "resume", 0, "resumed 3 tables, 0 not paused")
	ts.publish(t, "t_a", "t_b", "t_c")

	topic := ts.Service + ".t_b"
	run(t, ts.env, "resume --topic "+topic, 1, "is not paused in any table")
	run(t, ts.env, "pause --topic "+topic, 0, "paused in 3 tables")
	ts.DB.Exec(t, insertInto("t_b"))
	ts.await(t, "1", "SELECT count(*) FROM t_b.outbox_dead_letter")

	run(t, ts.env, "dead-letter list", 0, "Pipeline t_b.outbox", "walrelay --pipeline t_b.outbox dead-letter show", "1 dead letter in 1 of 3 tables")
	wantJSONLines(t, commandOutput(t, ts.env, "dead-letter list --json", 0), "reason", "t_b.outbox=paused")
	run(t, ts.env, "dead-letter retry", 2, "add --pipeline SCHEMA.TABLE")
	run(t, ts.env, "resume --topic "+topic, 0, "resumed 3 tables", "0 rows left")
	run(t, ts.env, "dead-letter list", 0, "0 dead letters in 0 of 3 tables")
	p.Stop(t)
}

func TestFleetPauseNamesTablesThatDoNotApplyIt(t *testing.T) {
	t.Parallel()
	ts := newFleet(t, "t_locked", "t_silent", "t_stopped")

	// This session stands for a leader that hangs.
	if _, err := ts.DB.Connect(t).Exec(t.Context(), "SELECT pg_advisory_lock(x'7772'::bigint << 48 | ('t_silent.outbox'::regclass::bigint << 16))"); err != nil {
		t.Fatal(err)
	}

	unlock := ts.lockTable(t, "t_locked.walrelay_state")
	run(t, append(ts.env, "OUTBOX_TABLES=t_locked.outbox,t_silent.outbox"), "pause --wait 1ms", 1,
		"2 of 2 tables failed", "pipeline t_locked.outbox: ", "lock timeout", "pipeline t_silent.outbox: timed out waiting for the relay")
	unlock()
	run(t, append(ts.env, "OUTBOX_TABLES=t_stopped.outbox"), "pause", 0, "paused 1 table", "No relay publishes t_stopped.outbox now")
	run(t, ts.env, "pause --status", 0, "2 of 3 tables paused", "No relay has applied the last change yet: t_silent.outbox, t_stopped.outbox")
}

func TestFleetAuditAndDryRun(t *testing.T) {
	t.Parallel()
	ts := newFleet(t, "t_a", "t_b", "t_c")
	p := fixture.Command(t, ts.env, "run")
	ts.publish(t, "t_a", "t_b", "t_c")
	p.Stop(t)
	run(t, ts.env, "audit", 0, "3 tables from", "0 with findings")
	run(t, ts.env, "replay --all --dry-run", 0, "1  "+ts.Service+".t_c", "3 events in 3 of 3 tables")
	run(t, ts.env, "replay --all", 2, "add --pipeline SCHEMA.TABLE")

	ts.DB.Exec(t, insertInto("t_c")+"; UPDATE t_c.outbox SET published_at = now() WHERE published_at IS NULL")
	run(t, ts.env, "audit", 1, "1 with findings", "t_c.outbox  2          1         1", "in all      4          3         1")

	ts.DB.Exec(t, "ALTER TABLE t_a.outbox DROP payload")
	out := commandOutput(t, ts.env, "audit --json", 1)
	wantJSONLines(t, out, "missing", "t_b.outbox=0 t_c.outbox=1")
	fixture.Contains(t, out, "1 of 3 tables failed", "pipeline t_a.outbox: ")
	run(t, append(ts.env, "RELAY_PIPELINES=eu"), "replay --all --dry-run", 1, "3 events in 2 of 2 tables", "pipeline eu/t_a.outbox: ")
	run(t, append(ts.env, "RELAY_AFTER_PUBLISH=delete"), "replay --all --dry-run", 1, "pipelines t_a.outbox, t_b.outbox, t_c.outbox: ")
}

func TestFleetMigratesDespiteBrokenTables(t *testing.T) {
	t.Parallel()
	ts := newFleet(t)
	ts.env = slices.Clip(append(ts.env, "ROUTER_TOPIC=")) // {schema} rejects a dollar sign
	ts.DB.Exec(t, `CREATE SCHEMA t_broken; CREATE TABLE t_broken.outbox (other int); CREATE SCHEMA t_good; CREATE SCHEMA "t_$table$"`)
	run(t, ts.env, "migrate up", 1, "1 of 3 tables failed", "pipeline t_broken.outbox: ")
	run(t, ts.env, "migrate up --allow-partial --pipeline t_broken.outbox", 1)
	run(t, append(ts.env, "OUTBOX_TABLES=t_b*.outbox"), "migrate up --allow-partial", 1, "1 of 1 tables failed")

	ts.DB.Exec(t, `CREATE SCHEMA t_new`)
	unlock := ts.lockTable(t, "t_good.walrelay_migrations")
	run(t, ts.env, "migrate up --allow-partial", 0,
		"warning: 2 of 4 tables failed", "pipeline t_good.outbox: ", "has locked one of its tables", "table t_new.outbox")
	unlock()

	// Exec runs the script in one transaction, which the first error would abort.
	role := harness.Name(t)
	ts.DB.Exec(t, commandOutput(t, ts.env, "migrate role --name "+role, 0))
	t.Cleanup(func() { ts.DB.DropRole(t, role) })
	granted := ts.DB.Text(t, fmt.Sprintf(`SELECT string_agg(nspname, ' ' ORDER BY nspname) FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
		WHERE relname = 'outbox' AND has_table_privilege('%s', c.oid, 'SELECT')`, role))
	if want := "t_$table$ t_good t_new"; granted != want {
		t.Errorf("the role can read the outbox in %s, want %s", granted, want)
	}
}

func TestDoctorGroupsTenants(t *testing.T) {
	t.Parallel()
	ts := newFleet(t, "t_1", "t_10", "t_2", "t_3", "t_4")
	ts.DB.Exec(t, "ALTER TABLE t_1.outbox DROP payload; ALTER TABLE t_10.outbox DROP payload; ALTER TABLE t_2.outbox DROP aggregate_id")
	out := commandOutput(t, ts.env, "doctor", 1)
	fixture.Contains(t, out, "need 9 more, and max_connections") // four workers, and five for the process
	fixture.Contains(t, out, "5 tables of OUTBOX_TABLES: PostgreSQL", "in    t_1.outbox, t_10.outbox\n", "in    t_2.outbox\n",
		"the server accepts writes [all tables]")

	for _, text := range []string{"the server accepts writes", "idempotent writes are allowed", "the replication factor is 1", "the relay can create topics"} {
		if n := strings.Count(out, text); n != 1 {
			t.Errorf("%q is printed %d times:\n%s", text, n, out)
		}
	}

	var report struct {
		Findings []struct{ Pipeline, Check, Status string }
	}
	if err := json.Unmarshal([]byte(commandOutput(t, ts.env, "doctor --json", 1)), &report); err != nil {
		t.Fatal(err)
	}

	var got []string
	for _, f := range report.Findings {
		if f.Check == "producer" || f.Status == "fail" && f.Pipeline != "" {
			got = append(got, strings.TrimSuffix(f.Pipeline, ".outbox")+" "+f.Check)
		}
	}
	if want := "t_1 table, t_1 producer, t_10 table, t_10 producer, t_2 table, t_2 producer, t_3 producer, t_4 producer"; strings.Join(got, ", ") != want {
		t.Errorf("the JSON report has %q, want %s", got, want)
	}
}

func TestFleetSlots(t *testing.T) {
	t.Parallel()
	ts := newTenants(t, "REPLICATION_SLOT_BUDGET=1")
	run(t, ts.env, "slot list", 0, "the server has no replication slot")
	ts.add(t, "t_a", "t_b")
	run(t, ts.env, "slot create --yes --pipeline t_a.outbox", 0)
	const wake = "SELECT pg_create_logical_replication_slot('walrelay_wake_0123456789abcdef', 'pgoutput', temporary => true)"
	if _, err := ts.DB.Connect(t).Exec(t.Context(), wake); err != nil {
		t.Fatal(err)
	}
	wantJSONLines(t, commandOutput(t, ts.env, "slot list --json", 0), "plugin", "t_a.outbox=pgoutput <nil>=pgoutput")

	run(t, ts.env, "slot list", 0, "  t_a.outbox\n", "slot is temporary")
	run(t, ts.env, "slot list --pipeline t_a.outbox", 0, " *", "slot is temporary")
	run(t, ts.env, "slot drop --yes", 2, "add --pipeline SCHEMA.TABLE")
	out := commandOutput(t, ts.env, "doctor", 0)
	fixture.Contains(t, out, "need 1 more, and max_replication_slots") // to wake t_b
	if strings.Contains(out, "walrelay_wake_") {
		t.Errorf("doctor reports the slot of a running relay:\n%s", out)
	}
}
