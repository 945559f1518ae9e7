package slot

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// beginWrite opens a write transaction on conn.
func beginWrite(t *testing.T, conn *pgx.Conn) {
	t.Helper()
	if _, err := conn.Exec(t.Context(), "BEGIN; SELECT pg_logical_emit_message(true, 'report', 'row')"); err != nil {
		t.Fatal(err)
	}
}

// findings returns the text and fixes of doctor's findings for one check.
func findings(t *testing.T, f *fixture.Fixture, check string) string {
	t.Helper()
	var text strings.Builder
	for _, finding := range f.Doctor(t) {
		if finding.Check == check {
			fmt.Fprintln(&text, finding.Status, finding.Text)
			for _, step := range finding.Fix {
				fmt.Fprintln(&text, step.Text)
			}
		}
	}
	return text.String()
}

// An open transaction in another database retains WAL although the relay has caught up. The slot
// holds the only copy of the events, so it must survive, also if a crash rewinds its position.
func TestOpenTransactionKeepsTheSlot(t *testing.T) {
	t.Parallel()
	s := harness.Fresh(t, harness.NoSync())
	f := auto(t, fixture.On(s), fixture.Set("REPLICATION_MAX_RETAINED_WAL", "64MiB"))
	f.UseRelayRole(t)
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")

	const event = "BEGIN;" + insertOrder + "DELETE FROM outbox; COMMIT"
	report := s.Database(t).Connect(t)
	beginWrite(t, report)

	for n := 1; n <= 5; n++ {
		f.DB.Exec(t, "SELECT pg_switch_wal()")
		f.DB.Exec(t, event)
		f.Events(t, n)
	}

	culprit := fmt.Sprintf("pid %d of ", report.PgConn().PID())
	r.Await(t, culprit)
	fixture.Await(t, "the alert's metric is set", func() bool { return r.Metric(t, "walrelay_slot_over_limit") == 1 })
	advice := findings(t, f, "slot")
	fixture.Contains(t, advice, culprit)
	if strings.Contains(advice, "drop") {
		t.Errorf("doctor advises dropping a healthy slot:\n%s", advice)
	}

	r.Stop(t)
	if err := s.Control().Kill(); err != nil {
		t.Fatal(err)
	}
	if err := s.Control().Start(t.Context()); err != nil {
		t.Fatal(err)
	}

	f.DB.Exec(t, event)
	next := f.Relay(t).Ready(t)
	awaitMode(t, next, "wal")
	if log := r.Log() + next.Log(); strings.Contains(log, "slot dropped") || strings.Contains(log, "retained_wal") {
		t.Fatalf("the disk guard dropped the slot:\n%s", log)
	}
	f.Events(t, 6)
}

// A login role with REPLICATION can stream while its sessions act as another role, which the slot
// functions refuse.
func TestDiskGuardAfterSetRole(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.On(harness.Fresh(t, harness.NoSync())), fixture.Set("REPLICATION_MAX_RETAINED_WAL", "64MiB"))
	group := f.UseRelayRole(t)
	f.DB.Exec(t, fmt.Sprintf("ALTER ROLE %[1]s NOLOGIN NOREPLICATION;"+
		"CREATE ROLE rotating LOGIN REPLICATION IN ROLE %[1]s; ALTER ROLE rotating SET role = %[1]s;", group)+harness.RequirePasswordSQL("rotating"))
	f.Setenv("DATABASE_URL", harness.SecureURL(f.DB.URL(), "rotating"))

	f.DB.Exec(t, "REVOKE EXECUTE ON FUNCTION pg_drop_replication_slot FROM PUBLIC")
	warning := findings(t, f, "disk guard")
	fixture.Contains(t, warning, "warn cannot enforce REPLICATION_MAX_RETAINED_WAL")

	f.DB.Exec(t, regexp.MustCompile(`GRANT .*`).FindString(warning))
	if warning := findings(t, f, "disk guard"); warning != "" {
		t.Errorf("doctor still warns after its fix:\n%s", warning)
	}
	if log, err := os.ReadFile(f.DB.Server.Control().LogPath()); err != nil || strings.Contains(string(log), "ERROR:") {
		t.Errorf("doctor has caused an error in the server's log (%v):\n%s", err, log)
	}

	kafka := harness.NewProxy(t)
	r := f.Relay(t, f.KafkaThrough(kafka)).Ready(t)
	awaitMode(t, r, "wal")

	kafka.Pause()
	w := f.Writer(t)
	fixture.Commit(t, w, fixture.Order("a"))
	fill(t, f, 90)
	r.Await(t, "slot dropped")
	kafka.Resume()
	f.Settled(t)
	f.Verify(t, w.Committed())
}
