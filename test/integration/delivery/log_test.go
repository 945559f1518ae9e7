package delivery

import (
	"encoding/json"
	"net/url"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// Even at debug level and under faults, every log line is JSON and contains no payload, header
// value or password.
func TestTheLogHoldsNoPayloadAndNoSecret(t *testing.T) {
	t.Parallel()
	const secret = "XYZZY"
	f := fixture.New(t, fixture.Set("LOG_LEVEL", "debug"), fixture.Set("KAFKA_MAX_MESSAGE_BYTES", "20000"))
	u, err := url.Parse(f.DB.URL())
	if err != nil {
		t.Fatal(err)
	}

	// The server does not check the password, so any value works.
	u.User = url.UserPassword(u.User.Username(), secret)
	f.Setenv("DATABASE_URL", u.String())
	f.DB.Exec(t, "ALTER TABLE outbox DROP CONSTRAINT outbox_headers_check")
	b := f.Binary(t).Ready(t)
	insert := `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, headers, topic) VALUES `
	f.DB.Exec(t, insert+`('Order', '1', 'created', '{"card": "XYZZY"}', '{"token": "XYZZY"}', 'no <topic>')`)
	f.DB.Exec(t, insert+`('Order', '2', 'created', '{"card": "XYZZY"}', '["XYZZY"]', NULL)`)
	f.DB.Exec(t, insert+`('Order', '3', 'created', to_jsonb('XYZZY' || (SELECT string_agg(md5(g::text), '') FROM generate_series(1, 10000) g)), NULL, NULL)`)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "3", "SELECT count(*) FROM outbox_dead_letter")

	f.DB.Exec(t, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()")
	f.DB.Exec(t, insert+`('Order', '4', 'created', '{"card": "XYZZY"}', NULL, NULL)`)
	f.Events(t, 1)
	f.Settled(t)
	b.Stop(t)

	lines := strings.Split(strings.TrimSpace(b.Log()), "\n")
	for _, line := range lines {
		if strings.Contains(line, secret) {
			t.Errorf("logged: %s", line)
		}
		if !json.Valid([]byte(line)) {
			t.Errorf("no JSON: %s", line)
		}
	}

	if !strings.Contains(b.Log(), "row dead-lettered") || !strings.Contains(b.Log(), "session ended") || len(lines) < 10 {
		t.Errorf("expected log entries are missing:\n%s", b.Log())
	}
}
