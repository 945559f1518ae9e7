package replay

import (
	"strings"
	"testing"
	"testing/synctest"
)

// parsed parses and validates a replay command line.
func parsed(t *testing.T, args ...string) (*replayFlags, error) {
	t.Helper()
	f := &replayFlags{}
	cmd := f.command()
	if err := cmd.ParseFlags(args); err != nil {
		return f, err
	}
	return f, f.check(cmd)
}

// The resume command selects the same events, except those that were already replayed.
func TestReplayResumeCommand(t *testing.T) { synctest.Test(t, testReplayResumeCommand) }

func testReplayResumeCommand(t *testing.T) { // the fake clock starts at 2000-01-01T00:00:00Z
	for _, c := range []struct {
		args []string
		want string
	}{
		{[]string{"--all"}, "walrelay replay --from-id 501 --to-id 900"},
		{[]string{"--from-id", "7", "--to-id", "5000", "--rate", "10"}, "walrelay replay --from-id 501 --to-id 900 --rate 10"},
		{[]string{"--since", "2h", "--until", "2026-01-31", "--topic", "orders.again"},
			"walrelay replay --since 1999-12-31T22:00:00Z --until 2026-01-31T00:00:00Z --from-id 501 --to-id 900 --topic orders.again"},
		{[]string{"--event-type", "It's done", "--aggregate-type", "Order", "--aggregate-id", "4 2"},
			`walrelay replay --aggregate-type Order --aggregate-id '4 2' --event-type 'It'\''s done' --from-id 501 --to-id 900`},
		{[]string{"--event-id", `a,"b,c","say ""d"""`}, `walrelay replay --event-id 'a,"b,c","say ""d"""' --from-id 501 --to-id 900`},
		{[]string{"--event-id", "0190b5f0-3c1e-7a52-8f7e-2b1d6c9a4e11,0190b5f0-3c1e-7a52-8f7e-2b1d6c9a4e12"},
			"walrelay replay --event-id 0190b5f0-3c1e-7a52-8f7e-2b1d6c9a4e11,0190b5f0-3c1e-7a52-8f7e-2b1d6c9a4e12 --from-id 501 --to-id 900"},
	} {
		f, err := parsed(t, c.args...)
		if err != nil {
			t.Errorf("%q: %v", c.args, err)
			continue
		}
		if got := f.resumeCommand(Rows{From: "501", To: "900"}); got != c.want {
			t.Errorf("%q resumes with\n%s\nwant\n%s", c.args, got, c.want)
		}
	}
}

func TestReplayRejectsInvalidFlags(t *testing.T) {
	for args, want := range map[string]string{
		"":                                  "or --all",
		"--topic x":                         "or --all",
		"--aggregate-id 1 --aggregate-id 2": `already has "1"`,
		"--all --topic a --topic b":         `already has "a"`,
		"--all --since 1h":                  "cannot be combined",
		"--all --rate 0":                    "--rate",
		"--all --topic no/topic":            `--topic: topic "no/topic" contains '/'`,
		"--event-type=":                     "--event-type is empty",
		"--event-id=":                       "--event-id is empty",
		"--since yesterday":                 "--since",
		"--since 1h --event-type= --all":    "--event-type is empty",
		"--until 2026-01-31T25:00:00Z":      "--until",
		"--aggregate-type=Order --topic=":   "--topic is empty",
	} {
		if _, err := parsed(t, strings.Fields(args)...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", args, err, want)
		}
	}
}
