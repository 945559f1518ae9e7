package audit

import (
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

func TestAuditAndReplayDoNotCoverMessages(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("REPLICATION_MESSAGE_PREFIX", "outbox"), fixture.Set("RELAY_AFTER_PUBLISH", "keep"),
		fixture.Set("RELAY_KEEP_DEAD_LETTERS", "true"))

	says := func(code int, text string, args ...string) {
		t.Helper()
		if b := fixture.Command(t, f.Environ(), args...); b.Code(t) != code || !strings.Contains(b.Log(), text) {
			t.Fatalf("%v: want exit code %d and %q:\n%s", args, code, text, b.Log())
		}
	}

	says(0, "outbox_emit", "migrate", "up", "--functions")
	relay := f.Relay(t).Ready(t)
	f.DB.Exec(t, `SELECT outbox_emit('Order', 1, 'OrderPlaced', '{}'), outbox_append('Order', 1, 'OrderPlaced', '{}') FROM generate_series(1, 3)`)
	f.Events(t, 6)
	f.Confirmed(t)
	relay.Stop(t)
	f.DB.Exec(t, `UPDATE outbox SET created_at = created_at - interval '2 minutes'`) // with keep, only older rows count as published

	r := run(t, f, 0, "--strict")
	if r.Rows != 3 || r.Found != 3 || r.Foreign != 3 || r.UnauditedPrefix != "outbox" || !strings.Contains(strings.Join(r.Limits, "\n"), "logical messages") {
		t.Errorf("three rows and three messages: %+v", r)
	}

	says(0, "logical messages cannot be audited", "audit")
	f.DB.Exec(t, `UPDATE outbox SET payload = '1' WHERE id = 2`)
	if r := run(t, f, 1); r.Mismatched != 1 {
		t.Errorf("one row differs from its record: %+v", r)
	}
	says(1, "have no row and cannot be replayed", "replay", "--all")
}
