package operations

import (
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/localdev"
	"walrelay/test/harness"
)

// deployment is a correct setup: a private PostgreSQL with the migrated table and role, and Kafka.
type deployment struct {
	server *harness.Server
	kafka  *harness.Cluster
	db     *harness.Database
	env    map[string]string // of the relay
	path   string            // directory with walrelay and the Kafka tool stand-ins
}

func newDeployment(t *testing.T, kafka *harness.Cluster, opts ...harness.Option) *deployment {
	t.Helper()
	c := &deployment{kafka: kafka, server: harness.Fresh(t, append(opts, harness.NoSync())...), path: programs(t)}
	c.db = c.server.Database(t)
	c.env = map[string]string{"DATABASE_URL": c.db.URL(), "KAFKA_BROKERS": kafka.Brokers(), "RELAY_MODE": "wal", "HTTP_ADDR": "127.0.0.1:0",
		"ROUTER_SERVICE": strings.ReplaceAll(c.db.Name, "_", "-"), "ROUTER_TOPIC": "{service}.{aggregate}.{event}"} // the table has a published row
	c.shell(t, nil, "walrelay migrate up")
	c.db.Exec(t, c.shell(t, nil, "walrelay migrate role"))
	as, err := pgx.ParseConfig(c.db.URL())
	if err != nil {
		t.Fatal(err)
	}

	c.env["DATABASE_URL"] = strings.Replace(c.db.URL(), as.User+"@", "walrelay@", 1)
	c.db.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, published_at) VALUES ('Order', '1', 'OrderCreated', '{}', now())")
	return c
}

// environ returns the relay's environment, overridden by more.
func (d *deployment) environ(more map[string]string) []string {
	all := maps.Clone(d.env)
	maps.Copy(all, more)
	environ := []string{"PATH=" + d.path + ":" + os.Getenv("PATH")}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		environ = append(environ, name+"="+all[name])
	}
	return environ
}

// shell runs a command line and returns its standard output.
func (d *deployment) shell(t *testing.T, more map[string]string, line string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "sh", "-c", line)
	cmd.Env = d.environ(more)
	var errs strings.Builder
	cmd.Stderr = &errs
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", line, err, out, errs.String())
	}
	return string(out)
}

// finding is a warning or failure, with the steps of its fix.
type finding struct {
	line  string
	steps []string
}

// runDoctor runs doctor and checks that its exit code matches its findings.
func (d *deployment) runDoctor(t *testing.T, more map[string]string) (bad []finding, out string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "walrelay", "doctor")
	cmd.Path = filepath.Join(d.path, "walrelay")
	cmd.Err = nil
	cmd.Env = d.environ(more)
	text, err := cmd.CombinedOutput()
	out = string(text)
	failed := false
	checks, _, _ := strings.Cut(out, "\nBefore production") // the checklist's steps belong to no problem
	for line := range strings.Lines(checks) {
		line = strings.TrimSuffix(line, "\n")
		switch {
		case strings.HasPrefix(line, "fail  "), strings.HasPrefix(line, "warn  "):
			failed = failed || line[0] == 'f'
			bad = append(bad, finding{line: line})
		case strings.HasPrefix(line, "      ") && len(bad) > 0:
			last := &bad[len(bad)-1]
			last.steps = append(last.steps, strings.TrimSpace(line))
		}
	}
	if code := cmd.ProcessState.ExitCode(); code != 0 != failed || code > 1 {
		t.Errorf("exit code %d, %v, after:\n%s", code, err, out)
	}

	// The minor version of the test server is not part of a deployment, and no test can upgrade it.
	// The published row is there for the test of writes, and nothing has sent it.
	return slices.DeleteFunc(bad, func(f finding) bool {
		return strings.HasPrefix(f.line, "warn  version") || strings.HasPrefix(f.line, "warn  records")
	}), out
}

var step = regexp.MustCompile(`^(psql>|\$|set|do|then) +(.*)$`)

// applyFix executes the steps of a finding and returns the resulting environment overrides.
func (d *deployment) applyFix(t *testing.T, f finding, more map[string]string) map[string]string {
	t.Helper()
	more = maps.Clone(more)
	executed := 0
	if more == nil {
		more = make(map[string]string)
	}

	for _, text := range f.steps {
		parts := step.FindStringSubmatch(text)
		if parts == nil {
			t.Fatalf("unrecognized step %q", text)
		}

		switch {
		case parts[1] == "psql>":
			d.db.Exec(t, parts[2])
			executed++
		case parts[1] == "$":
			if strings.HasPrefix(parts[2], "walrelay slot") {
				parts[2] += " --yes" // skip the confirmation prompt
			}
			d.shell(t, more, parts[2])
			executed++
		case parts[1] == "set":
			name, value, _ := strings.Cut(parts[2], "=")
			more[name] = value
			executed++
		case parts[2] == "restart PostgreSQL":
			d.restart(t)
		}
	}
	if executed == 0 {
		t.Errorf("%s: no executable step: %q", f.line, f.steps)
	}
	return more
}

func (d *deployment) restart(t *testing.T) {
	t.Helper()
	if err := d.server.Control().Restart(t.Context(), localdev.Fast); err != nil {
		t.Fatal(err)
	}
}
