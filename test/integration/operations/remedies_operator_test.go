package operations

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// operator follows the remedy in a command's output from its start to its end, and changes none of its text.
type operator struct {
	*fixture.Fixture
	t      *testing.T
	unread string   // the rest of the remedy
	pasted []string // the SQL so far
}

// The patterns find where a step is printed. They do not require it to be correct.
var (
	printedSQL     = regexp.MustCompile(`(?m)^(?: {4}| +psql> |# )([A-Z]{2,}[ ;].*)$`)
	printedSetting = regexp.MustCompile(`(?:set|restart with) +([A-Z_]+=[^\s;]*[^\s;,])`)
	printedCommand = regexp.MustCompile(`(walrelay (?:slot|migrate) [a-z]+(?: --\S+ [\w/]+)*(?: && .*)?)`)
	printedEnv     = regexp.MustCompile(`(?m)^[A-Z_]+=.*$`)
)

func (o *operator) next(pattern *regexp.Regexp) string {
	o.t.Helper()
	at := pattern.FindStringSubmatchIndex(o.unread)
	if at == nil {
		o.t.Fatalf("nothing matches %s in: %s", pattern, o.unread)
	}
	text := o.unread[at[2]:at[3]]
	o.unread = o.unread[at[1]:]
	return text
}

// psql types a line, followed by a statement that fails if the line lacks its semicolon or has left a
// transaction open. Otherwise the end of the input would hide both.
func (o *operator) psql(line string) ([]byte, error) {
	cmd := exec.CommandContext(fixture.Within(o.t, fixture.Limit), "psql", "-X", "-v", "ON_ERROR_STOP=1", o.DB.URL())
	cmd.Stdin = strings.NewReader(line + "\nDISCARD ALL;\n")
	return cmd.CombinedOutput()
}

// paste runs the next line of SQL.
func (o *operator) paste() {
	o.t.Helper()
	line := o.next(printedSQL)
	o.pasted = append(o.pasted, line)
	if out, err := o.psql(line); err != nil {
		o.t.Fatalf("%s\n%v: %s", line, err, out)
	}
}

// shell runs a line with an administrator's settings, and returns its standard output.
func (o *operator) shell(line string) string {
	o.t.Helper()
	bin := o.t.TempDir()
	if err := os.Symlink(fixture.Build(o.t), filepath.Join(bin, "walrelay")); err != nil {
		o.t.Fatal(err)
	}

	var stderr strings.Builder
	cmd := exec.CommandContext(fixture.Within(o.t, fixture.Limit), "sh", "-c", line)
	cmd.Env = append(o.Environ(), "PATH="+bin+":"+os.Getenv("PATH"))
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil || strings.Contains(stderr.String(), "ERROR:") { // psql goes on after an error
		o.t.Fatalf("%s\n%v: %s%s", line, err, out, &stderr)
	}
	return string(out)
}

// command runs the next command, and applies any settings that it prints.
func (o *operator) command() {
	o.t.Helper()
	line := o.next(printedCommand)
	if strings.HasPrefix(line, "walrelay slot") {
		line += " --yes" // there is no terminal on which to confirm
	}
	for _, assignment := range printedEnv.FindAllString(o.shell(line), -1) {
		o.export(assignment)
	}
}

// set applies the next setting.
func (o *operator) set() {
	o.t.Helper()
	o.export(o.next(printedSetting))
}

func (o *operator) export(assignment string) {
	o.t.Helper()
	name, _, _ := strings.Cut(assignment, "=")
	o.Setenv(name, o.shell(assignment+`; printf %s "$`+name+`"`))
}

// start starts a command. The relay and doctor use the relay's role, which gets no further privileges
// unless the remedy grants them.
func (o *operator) start(command string) *fixture.Binary {
	environ := append(o.Environ(), "LOG_FORMAT=text")
	if command == "run" || command == "doctor" {
		environ = append(environ, "DATABASE_URL="+harness.SecureURL(o.DB.URL(), o.Role()))
	}
	return fixture.Command(o.t, environ, strings.Fields(command)...)
}

// output runs a command to its end. It waits for the slot too, which PostgreSQL releases a little later.
func (o *operator) output(command string) (text string, code int) {
	o.t.Helper()
	b := o.start(command)
	code = b.Code(o.t)
	o.awaitIdleSlots()
	return b.Log(), code
}

func (o *operator) major() int {
	major, _ := strconv.Atoi(o.DB.Text(o.t, "SELECT current_setting('server_version_num')::int / 10000"))
	return major
}

func (o *operator) await(want, sql string) {
	o.t.Helper()
	o.DB.Eventually(fixture.Within(o.t, fixture.Limit), o.t, want, sql)
}

func (o *operator) awaitIdleSlots() {
	o.t.Helper()
	o.await("0", "SELECT count(*) FROM pg_replication_slots WHERE active AND database = current_database()")
}

// relay starts a relay and waits until it publishes.
func (o *operator) relay() *fixture.Binary {
	o.t.Helper()
	b := o.start("run")
	fixture.Await(o.t, "the relay publishes", func() bool {
		if !b.Running() {
			o.t.Fatal("the relay has exited")
		}
		return strings.Contains(b.Log(), "msg=streaming") || o.Config(o.t).Relay.Mode == "polling" && strings.Contains(b.Log(), "msg=polling")
	})
	return b
}
