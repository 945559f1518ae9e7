package deadletter

import (
	"fmt"
	"io"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"walrelay/test/integration/fixture"
)

func TestReplayToAMixedTopicAsksOnATerminal(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("ROUTER_TOPIC", "{service}.{aggregate}"))
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, published_at) VALUES ('Order', '1', 'a', now()), ('Customer', '2', 'b', now())")

	for _, c := range []struct{ answer, want string }{
		{"n", "nothing was published"},
		{"", "nothing was published"}, // the terminal hangs up instead
		{"yes", "2 events published again"},
	} {
		user, program := openTerminal(t)
		var screen fixture.Log
		go io.Copy(&screen, user) // ends when the terminal is closed

		cmd := exec.CommandContext(t.Context(), "env", "--default-signal=HUP", fixture.Build(t), "replay", "--all", "--topic", f.Service+".order")
		cmd.Env = f.Environ()
		cmd.Stdin = program
		cmd.Stdout = program
		cmd.Stderr = program
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}

		fixture.Await(t, "the prompt appears", func() bool { return strings.Contains(screen.String(), "Type yes") })
		if c.answer != "" {
			fmt.Fprintln(user, c.answer)
		} else if err := cmd.Process.Signal(syscall.SIGHUP); err != nil {
			t.Fatal(err)
		}

		if err := cmd.Wait(); (err == nil) != (c.answer == "yes") {
			t.Errorf("answer %q: %v", c.answer, err)
		}
		fixture.Await(t, c.want, func() bool { return strings.Contains(screen.String(), c.want) })
	}

	if records := f.ReadAll(t); len(records) != 2 {
		t.Errorf("Kafka has %d records, want those of the confirmed replay", len(records))
	}
}
