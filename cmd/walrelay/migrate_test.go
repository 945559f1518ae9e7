package main

import (
	"strings"
	"testing"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/test/harness"
)

func TestMigrateExplainsEveryNumber(t *testing.T) {
	env := map[string]string{"DATABASE_URL": harness.Postgres(t).Database(t).URL()}
	for _, c := range []struct{ args, notify string }{
		{"status", "not selected"}, {"up", "not selected"}, {"up --notify", "applied now"}, {"status", "applied 2"},
	} {
		code, stdout, stderr := call(t, env, strings.Fields("migrate "+c.args)...)
		lines := strings.Split(stdout, "\n")
		if code != cli.ExitOK || len(lines) < 6 {
			t.Fatalf("migrate %s: exit code %d\n%s%s", c.args, code, stdout, stderr)
		}
		if !strings.HasPrefix(lines[2], "0003_notify") || !strings.Contains(lines[2], c.notify) || strings.Count(stdout, "0003") != 1 {
			t.Errorf("migrate %s does not list 0003 once, as %q:\n%s", c.args, c.notify, stdout)
		}
		if !strings.HasSuffix(lines[5], "changes to table public.outbox_dead_letter") {
			t.Errorf("migrate %s describes 0006 as: %s", c.args, lines[5])
		}
	}
}
