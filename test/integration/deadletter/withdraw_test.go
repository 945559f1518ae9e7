package deadletter

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// withdrawalScript returns the commands of the manual's procedure.
func withdrawalScript(t *testing.T) (script string) {
	t.Helper()
	page, err := os.ReadFile("../../../docs/operate/audit-and-replay.md")
	if err != nil {
		t.Fatal(err)
	}

	_, section, _ := strings.Cut(string(page), "### Withdraw waiting events\n")
	section, _, _ = strings.Cut(section, "\n#")
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(section, -1) {
		script += block[1]
	}
	return script
}

func TestWithdrawingEventsAsTheManualDescribes(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("psql"); err != nil {
		harness.Skip(t, t.Name(), "psql is not on the PATH")
	}

	bin := t.TempDir()
	if err := os.Symlink(fixture.Build(t), filepath.Join(bin, "walrelay")); err != nil {
		t.Fatal(err)
	}
	path := "PATH=" + bin + ":" + os.Getenv("PATH")

	for name, c := range map[string]struct {
		mode    string
		stopped bool
		deleted string // the wrong rows that the operator has already deleted
		want    string
	}{
		"a paused stream":  {mode: "wal", deleted: "id < 5", want: "6 rows discarded"},
		"a stopped stream": {mode: "wal", stopped: true, deleted: "true", want: "6 rows discarded"}, // only the slot shows that events wait
		"paused polling":   {mode: "polling", deleted: "id < 5", want: "3 rows discarded"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_MODE", c.mode))
			r := f.Relay(t).Ready(t)
			if c.stopped {
				r.Stop(t)
			} else {
				fixture.Contains(t, f.Walrelay(t, 0, "pause"), "Deleting or changing a row does not withdraw its event")
			}

			f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload)
				SELECT 'Order', '1', 'Created', jsonb_build_object(CASE n % 3 WHEN 0 THEN 'good' ELSE 'wrong' END, n) FROM generate_series(1, 9) n`)
			f.DB.Exec(t, "DELETE FROM outbox WHERE payload ? 'wrong' AND "+c.deleted)

			script := strings.ReplaceAll(withdrawalScript(t), "shop.", f.Service+".")
			operator := fixture.Program(t, "sh", append(f.Environ(), path), "-ec", script)
			if c.stopped {
				fixture.Await(t, "the first step is done", func() bool { return strings.Contains(operator.Log(), "Still paused") })
				r = f.Relay(t)
			}
			if operator.Code(t) != 0 {
				t.Fatal(operator.Log())
			}
			fixture.Contains(t, operator.Log(), c.want)

			f.Events(t, 3)
			r.Stop(t)
			var got []string
			for _, record := range f.ReadAll(t) {
				got = append(got, string(record.Value))
			}
			if want := []string{`{"good": 3}`, `{"good": 6}`, `{"good": 9}`}; !slices.Equal(got, want) {
				t.Errorf("Kafka has %q, want %q, after\n%s", got, want, operator.Log())
			}
		})
	}
}
