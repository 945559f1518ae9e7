package deadletter

import (
	"testing"

	"walrelay/test/integration/fixture"
)

func TestRequeueHandsDeadLettersToAnotherPublisher(t *testing.T) {
	t.Parallel()
	for _, afterPublish := range []string{"mark", "delete"} {
		t.Run(afterPublish, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_AFTER_PUBLISH", afterPublish))
			const pending = "SELECT string_agg(o::text, ' ' ORDER BY id) FROM outbox o WHERE published_at IS NULL AND aggregate_id = 'a'"
			commit(t, f.Writer(t), poison("a"), event("a"), event("b"))
			written := f.DB.Text(t, pending)

			admin := f.Environ()
			f.UseRelayRole(t)
			r := f.Relay(t).Ready(t)
			awaitDeadLetters(t, f, "a poison", "a behind")
			f.Settled(t)
			fixture.Await(t, "the relay streams", func() bool { return r.Status().Phase == "streaming" })

			fixture.Contains(t, f.Walrelay(t, 1, "dead-letter", "requeue"), "first run walrelay pause")
			fixture.Contains(t, f.Walrelay(t, 0, "pause"), "2 dead letters", "walrelay dead-letter requeue")
			drop := fixture.Command(t, f.Environ(), "slot", "drop")
			drop.Code(t)
			fixture.Contains(t, drop.Log(), "NOT ON KAFKA: 2.", "has no pending rows")

			environ := f.Environ()
			if afterPublish == "delete" {
				fixture.Contains(t, f.Walrelay(t, 1, "dead-letter", "requeue"), "DATABASE_URL of the table's owner")
				environ = admin
			}
			requeue := fixture.Command(t, environ, "dead-letter", "requeue")
			if requeue.Code(t) != 0 {
				t.Fatal(requeue.Log())
			}

			awaitDeadLetters(t, f)
			if got := f.DB.Text(t, pending); got != written {
				t.Errorf("the pending rows are\n%s\nwant\n%s", got, written)
			}
			if n := f.DB.Text(t, "SELECT count(*) FROM outbox WHERE published_at IS NULL"); n != "2" {
				t.Errorf("%s rows are pending, want 2", n)
			}
		})
	}
}
