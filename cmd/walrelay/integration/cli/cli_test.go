// Package cli follows the advice that the commands print, on real servers.
package cli

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"walrelay/cmd/walrelay/internal/inspect"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

func TestMain(m *testing.M) { os.Exit(fixture.Run(m)) }

const columns = `aggregate_type text DEFAULT 'Order', aggregate_id text DEFAULT '1', ` +
	`event_type text DEFAULT 'Created', payload text, topic text, published_at timestamptz`

// run returns the combined output of a command that must succeed.
func run(t *testing.T, f *fixture.Fixture, args ...string) string {
	t.Helper()
	cmd := fixture.Command(t, f.Environ(), args...)
	if code := cmd.Code(t); code != 0 {
		t.Fatalf("%v: exit code %d", args, code)
	}
	return cmd.Log()
}

func contains(t *testing.T, output string, wants ...string) {
	t.Helper()
	for _, want := range wants {
		if !strings.Contains(strings.Join(strings.Fields(output), " "), want) {
			t.Errorf("missing %q in\n%s", want, output)
		}
	}
}

// adopt creates a table, applies the settings that inspect proposes and runs migrate up.
func adopt(t *testing.T, mode, ddl string) (*fixture.Fixture, inspect.Report) {
	t.Helper()
	f := fixture.New(t, fixture.Bare(), fixture.Set("RELAY_MODE", mode))
	f.DB.Exec(t, ddl)
	var report inspect.Report
	if err := json.Unmarshal([]byte(run(t, f, "inspect", "outbox", "--json")), &report); err != nil {
		t.Fatal(err)
	}

	for _, s := range report.Settings {
		if s.Question == "" {
			f.Setenv(s.Name, s.Value)
		}
	}
	run(t, f, "migrate", "up")
	return f, report
}

func await(t *testing.T, f *fixture.Fixture, want, query string) {
	t.Helper()
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, want, query)
}

func TestOrderAdviceGivesInsertionOrder(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ mode, id, suffix string }{
		"uuid":            {"polling", "id uuid", ""},
		"text, streaming": {"wal", "id text", ""},
		"existing serial": {"polling", "seq bigserial, id uuid", ""},
		"partitioned":     {"polling", "id uuid", "PARTITION BY RANGE (id); CREATE TABLE part PARTITION OF outbox DEFAULT"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f, report := adopt(t, c.mode,
				fmt.Sprintf("CREATE TABLE outbox (%s PRIMARY KEY DEFAULT gen_random_uuid(), %s) %s; INSERT INTO outbox (payload) VALUES ('0')", c.id, columns, c.suffix))
			if report.Ordering == nil {
				t.Fatal("inspect gives no advice on ordering")
			}
			contains(t, run(t, f, "doctor"), "cannot always keep insertion order", "walrelay migrate mark")
			contains(t, run(t, f, "inspect", "outbox", "--env"), "walrelay migrate mark", "walrelay migrate up # as the")

			relay := f.Relay(t).Ready(t)
			f.DB.Exec(t, "INSERT INTO outbox (payload) VALUES ('1')")
			run(t, f, "migrate", "mark")
			await(t, f, "2", "SELECT count(published_at) FROM outbox")
			relay.Stop(t)
			if out := run(t, f, "doctor"); strings.Contains(out, "insertion order") {
				t.Errorf("doctor still warns:\n%s", out)
			}

			f.DB.Exec(t, `BEGIN; INSERT INTO outbox (payload) VALUES ('2'), ('3'); SAVEPOINT s; INSERT INTO outbox (payload) VALUES ('4'); RELEASE s;
				INSERT INTO outbox (payload, topic) VALUES ('5', NULL), ('6', 'invalid topic'); COMMIT`)
			f.DB.Exec(t, "UPDATE outbox SET payload = payload WHERE payload = '2'")
			relay = f.Relay(t).Ready(t)
			await(t, f, "1", "SELECT count(*) FROM outbox_dead_letter")

			f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL")
			run(t, f, "dead-letter", "retry")
			for i, record := range f.Events(t, 7) {
				id, _ := harness.HeaderOf(record, "event_id")
				if want := f.DB.Text(t, fmt.Sprintf("SELECT id FROM outbox WHERE payload = '%d'", i)); id != want {
					t.Errorf("record %d has value %s and event id %s, want id %s", i, record.Value, id, want)
				}
			}
			relay.Stop(t)
		})
	}
}

func TestExistingNotifyTriggerWakesTheRelay(t *testing.T) {
	t.Parallel()
	for channel, statement := range map[string]string{
		"New Rows": "PERFORM pg_notify('New Rows', NEW.id::text)",
		"wake":     "-- notify workers, then return\nNOTIFY Wake",
	} {
		f, _ := adopt(t, "polling", `CREATE TABLE outbox (id bigserial PRIMARY KEY, `+columns+`);
			CREATE FUNCTION wake() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN `+statement+`; RETURN NEW; END$$;
			CREATE TRIGGER wake_worker AFTER INSERT ON outbox FOR EACH ROW EXECUTE FUNCTION wake()`)

		f.Setenv("POLLING_INTERVAL", "1m")
		f.Setenv("POLLING_NOTIFY", "on")
		contains(t, run(t, f, "doctor"), fmt.Sprintf("wakes the relay on channel %q", channel))

		worker := f.DB.Connect(t)
		if _, err := worker.Exec(t.Context(), `LISTEN "`+channel+`"`); err != nil {
			t.Fatal(err)
		}

		relay := f.Relay(t).Ready(t)
		for i := range 10 {
			f.DB.Exec(t, "INSERT INTO outbox (payload) VALUES ('')")
			await(t, f, fmt.Sprint(i+1), "SELECT count(published_at) FROM outbox")
		}

		// The relay tests LISTEN with a notification of its own, which may account for one.
		if n := relay.Metric(t, "walrelay_notifications_total"); n < 2 {
			t.Errorf("%v polls were triggered by NOTIFY", n)
		}
		if first, err := worker.WaitForNotification(fixture.Within(t, fixture.Limit)); err != nil || first.Payload == "probe" {
			t.Errorf("the application's listener received %+v: %v", first, err)
		}

		relay.Stop(t)
		f.Setenv("POLLING_NOTIFY_CHANNEL", "misspelt")
		contains(t, run(t, f, "doctor"), "does not listen on it", "POLLING_NOTIFY_CHANNEL=")
	}
}

func TestReusableRowIDsAreReported(t *testing.T) {
	t.Parallel()
	f, report := adopt(t, "auto", "CREATE TABLE outbox (id bigserial PRIMARY KEY, "+columns+")")
	contains(t, strings.Join(report.Warnings, " "), "sequence is restarted", "ADD created_at")
	contains(t, run(t, f, "doctor"), "sequence is restarted", "ADD created_at")
}

func TestRowsDeletedByTheWriterAreReported(t *testing.T) {
	t.Parallel()
	f, _ := adopt(t, "auto", "CREATE TABLE outbox (id bigserial PRIMARY KEY, "+columns+")")
	f.Setenv("RELAY_AFTER_PUBLISH", "delete")
	if out := run(t, f, "doctor"); strings.Contains(out, "never sees") {
		t.Errorf("warning without any delete:\n%s", out)
	}

	writer := f.DB.Connect(t)
	if _, err := writer.Exec(t.Context(), "INSERT INTO outbox (payload) VALUES (''); DELETE FROM outbox"); err != nil {
		t.Fatal(err)
	}
	// A backend flushes its table statistics when it exits.
	_ = writer.Close(t.Context())
	await(t, f, "1", "SELECT n_tup_del FROM pg_stat_user_tables WHERE relname = 'outbox'")
	contains(t, run(t, f, "doctor"), "polling never sees them")
	contains(t, run(t, f, "inspect", "outbox"), "polling never sees them")
}

func TestDeadLetterCommandsEscapeControlCharacters(t *testing.T) {
	t.Parallel()
	const id = "it's\x1b[31m\r\n\u009b\u202e"
	f, _ := adopt(t, "polling", "CREATE TABLE outbox (id bigserial PRIMARY KEY, event_id text NOT NULL UNIQUE, "+columns+")")
	f.DB.Exec(t, "INSERT INTO outbox (event_id, aggregate_id, payload, topic) SELECT v, v, v, v FROM (SELECT $$"+id+"$$ AS v) s")
	output := run(t, f, "inspect", "outbox")
	relay := f.Relay(t).Ready(t)
	await(t, f, "1", "SELECT count(*) FROM outbox_dead_letter")

	listed := run(t, f, "dead-letter", "list", "--json")
	shown := run(t, f, "dead-letter", "show", id)
	output += listed + shown + run(t, f, "dead-letter", "list") + run(t, f, "dead-letter", "discard", "--key", id, "--dry-run")
	var row struct{ Key string }
	if err := json.Unmarshal([]byte(listed), &row); err != nil || row.Key != id {
		t.Errorf("JSON key %q, error %v", row.Key, err)
	}

	// The suggested statement and command still address the row.
	f.DB.Exec(t, regexp.MustCompile(`update .*;`).FindString(shown))
	retry := exec.CommandContext(t.Context(), "bash", "-c", `"$0" `+regexp.MustCompile(`dead-letter retry --event-id .*`).FindString(shown), fixture.Build(t))
	retry.Env = f.Environ()
	retried, err := retry.CombinedOutput()
	if err != nil || !strings.HasPrefix(string(retried), "published") {
		t.Errorf("retry: %v: %q", err, retried)
	}
	if output += string(retried); strings.ContainsAny(output, "\x1b\r\u009b\u202e") {
		t.Errorf("control characters in %q", output)
	}
	relay.Stop(t)
}
