package deadletter

import (
	"testing"

	"walrelay/test/integration/fixture"
)

// A migration holds a lock on the outbox. Dead letters are in another table, so they can still be listed.
func TestDeadLettersAreListedWhileTheOutboxIsLocked(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	if _, err := f.DB.Connect(t).Exec(t.Context(), "BEGIN; LOCK TABLE outbox"); err != nil {
		t.Fatal(err)
	}
	if b := fixture.Command(t, f.Environ(), "dead-letter", "list"); b.Code(t) != 0 {
		t.Error(b.Log())
	}
}
