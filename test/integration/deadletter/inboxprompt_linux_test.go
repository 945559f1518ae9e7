package deadletter

import (
	"fmt"
	"io"
	"os/exec"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// An event that is stored during the prompt is not discarded.
func TestInboxDiscardCoversTheConfirmedEvents(t *testing.T) {
	t.Parallel()
	db := withFailedEvents(t)
	for _, c := range []struct{ answer, left string }{
		{"yes", "a1 a2 a3 a1#from:refunds n1 n2 a1 late-yes"},
		{"4", "a1#from:refunds n1 n2 a1 late-4"},
	} {
		user, program := openTerminal(t)
		var screen fixture.Log
		go io.Copy(&screen, user) // ends when the terminal is closed
		cmd := exec.CommandContext(t.Context(), fixture.Build(t), "inbox", "discard", "--consumer=billing", "--topic=orders", "--key=a")
		cmd.Env = []string{"DATABASE_URL=" + db.role.URL}
		cmd.Stdin = program
		cmd.Stderr = program
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}

		fixture.Await(t, "the prompt", func() bool { return strings.Contains(screen.String(), "They will never be handled. Type ") })
		db.Exec(t, `SELECT inbox_set_aside('billing', 'late-`+c.answer+`', 'orders', 'a', NULL, NULL, 'waits')`)
		fmt.Fprintln(user, c.answer)
		if err := cmd.Wait(); (err == nil) != (c.answer == "4") {
			t.Errorf("after the answer %s: %v\n%s", c.answer, err, screen.String())
		}
		equal(t, db.Text(t, storedIDs), c.left)
	}
}
