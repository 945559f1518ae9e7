// The files badinput_*_test.go run the binary with invalid configuration, schemas and rows. It must report the
// cause and the fix in one line, exit with the documented code, and leave the table and slot
// unchanged.

package operations

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/postgres"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// secret is the password in test URLs. It must never appear in output.
const secret = "s3cr3t"

// insertRow writes one row that a relay would publish.
const insertRow = `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '42', 'OrderCreated', '{}')`

func newFixture(t *testing.T, server *harness.Server, kafka *harness.Cluster) *fixture.Fixture {
	t.Helper()
	return fixture.New(t, fixture.On(server), fixture.To(kafka),
		fixture.Set("REPLICATION_PUBLICATION", "walrelay"), fixture.Set("LOG_FORMAT", "text"))
}

// process is one run of the binary. All that it printed is in the test's log.
type process struct{ *fixture.Binary }

func launch(t *testing.T, environ []string, args ...string) process {
	t.Helper()
	if len(args) == 0 {
		args = []string{"run"}
	}

	r := process{fixture.Command(t, environ, args...)}
	t.Cleanup(func() {
		t.Logf("printed:\n%s", r.Log())
		if strings.Contains(r.Log(), secret) {
			t.Error("the password was printed")
		}
	})
	return r
}

// await waits until the output holds text n times.
func (p process) await(t *testing.T, text string, n int) {
	t.Helper()
	fixture.Await(t, fmt.Sprintf("%d × %q in the output", n, text), func() bool { return strings.Count(p.Log(), text) >= n })
}

// message checks the exit code and returns the final error, which must be the only line that is not
// a log entry.
func (p process) message(t *testing.T, code int) string {
	t.Helper()
	if got := p.Code(t); got != code {
		t.Errorf("exit code %d, want %d", got, code)
	}

	var found []string
	for line := range strings.Lines(postgres.InlineSQL(p.Log())) {
		if !strings.HasPrefix(line, "time=") {
			found = append(found, strings.TrimSuffix(line, "\n"))
		}
	}
	if len(found) != 1 || !strings.HasPrefix(found[0], "walrelay: ") {
		t.Errorf("the message is not one line after \"walrelay: \": %q", found)
	}
	return strings.Join(found, "\n")
}

// remains checks that the query returns n and that the slot's kind is unchanged: a plugin name,
// "physical" or "none".
func remains(t *testing.T, f *fixture.Fixture, rows string, n int, slot string) {
	t.Helper()
	if got := f.DB.Text(t, rows); got != fmt.Sprint(n) {
		t.Errorf("%s: %s, want %d", rows, got, n)
	}
	plugin := "SELECT coalesce(max(coalesce(plugin, 'physical')), 'none') FROM pg_replication_slots WHERE slot_name = '" + f.Slot + "'"
	if got := f.DB.Text(t, plugin); got != slot {
		t.Errorf("slot afterwards: %s, want %s", got, slot)
	}
}
