package tables

import (
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// A retried dead letter is on Kafka, but a lock keeps the relay from recording that.
func TestStopWaitsForALockedDeadLetter(t *testing.T) {
	inBothModes(t, func(t *testing.T, mode string) {
		o := newOutbox(t, mode, "", "RELAY_SHUTDOWN_TIMEOUT=5m")
		r := o.Relay(t)
		r.Await(t, map[string]string{"wal": "msg=streaming", "polling": "msg=polling"}[mode])

		o.exec(poison("a", 1))
		o.awaitDeadLetters("1")
		r.Stop(t)

		// FOR KEY SHARE lets the relay accept the request, but not lock the row to record the result.
		o.exec("UPDATE outbox_dead_letter SET topic = NULL, letter_request = 'retry'")
		conn := o.DB.Connect(t)
		if _, err := conn.Exec(t.Context(), "BEGIN; SELECT FROM outbox_dead_letter FOR KEY SHARE"); err != nil {
			t.Fatal(err)
		}

		stopping := func(records string) *fixture.Binary {
			b := o.Binary(t)
			o.expect(records)
			b.Terminate(t)
			fixture.Await(t, "the relay waits for the lock", func() bool {
				return strings.Contains(b.Log(), "another transaction has locked") && strings.Contains(b.Log(), "signal")
			})
			return b
		}

		b := stopping("1")
		b.Terminate(t)
		if code := b.Code(t); code != 1 {
			t.Errorf("exit code %d after a second signal:\n%s", code, b.Log())
		}

		b = stopping("1 1")
		conn.Close(t.Context())
		if code := b.Code(t); code != 0 {
			t.Errorf("exit code %d after the lock has ended:\n%s", code, b.Log())
		}
		o.awaitDeadLetters("")
	})
}
