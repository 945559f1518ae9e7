// The files debezium_*_test.go test the migration against a real Debezium. They compare the records of
// imported configurations, and run the commands of docs/migrate/from-debezium.md under load.

package upgrades

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"walrelay/test/harness/logcheck"
	"walrelay/test/integration/fixture"
)

const running = "walrelay run\n"

var (
	heading  = regexp.MustCompile(`(?m)^## (.*)\n`)
	commands = regexp.MustCompile("(?ms)^```sh\n(.*?)^```$")
)

// page holds the shell blocks of docs/migrate/from-debezium.md and preparing-for-mark.md by heading, rewritten
// for the test's servers. Each block runs in a new shell in the same directory, after the page's exports.
type page struct {
	folder  string
	environ []string
	blocks  map[string][]string
	typed   map[string]int
	exports string
}

func readPage(t *testing.T, addresses *strings.Replacer) *page {
	t.Helper()
	var text []byte
	for _, name := range []string{"from-debezium.md", "preparing-for-mark.md"} {
		content, err := os.ReadFile("../../../docs/migrate/" + name)
		if err != nil {
			t.Fatal(err)
		}
		text = append(text, content...)
	}

	p := &page{folder: t.TempDir(), blocks: map[string][]string{}, typed: map[string]int{}}
	if err := os.Symlink(fixture.Build(t), filepath.Join(p.folder, "walrelay")); err != nil {
		t.Fatal(err)
	}

	p.environ = []string{"PATH=" + p.folder + ":" + os.Getenv("PATH"), "HTTP_ADDR=127.0.0.1:0", "LOG_FORMAT=json"}
	parts := heading.Split(addresses.Replace(string(text)), -1)[1:]
	for i, name := range heading.FindAllStringSubmatch(string(text), -1) {
		for _, block := range commands.FindAllStringSubmatch(parts[i], -1) {
			p.blocks[name[1]] = append(p.blocks[name[1]], block[1])
		}
	}
	p.exports = p.next(t, "Import")
	return p
}

// next returns the next block under the heading.
func (p *page) next(t *testing.T, heading string) string {
	t.Helper()
	i := p.typed[heading]
	if i >= len(p.blocks[heading]) {
		t.Fatalf("the pages have %d blocks of commands under %q", i, heading)
	}
	p.typed[heading]++
	return p.blocks[heading][i]
}

// again rewinds to the given block under the heading.
func (p *page) again(heading string, block int) { p.typed[heading] = block }

// do runs the next block under the heading and returns its output. The block must succeed.
func (p *page) do(t *testing.T, heading string) string {
	t.Helper()
	block := p.next(t, heading)
	out, err := p.enter(t, block)
	if err != nil {
		t.Fatalf("%s: %v\n%s\n%s", heading, err, block, out)
	}
	return out
}

func (p *page) enter(t *testing.T, block string) (string, error) {
	t.Helper()
	cmd := exec.CommandContext(fixture.Within(t, fixture.Limit), "sh", "-e", "-c", p.exports+block)
	cmd.Dir = p.folder
	cmd.Env = p.environ
	out, err := cmd.CombinedOutput()
	logcheck.NoSQLErrors(t, string(out))
	return string(out), err
}

// run runs the next block under the heading, which ends in "walrelay run", and waits until the
// relay is ready.
func (p *page) run(t *testing.T, heading string) *fixture.Binary {
	t.Helper()
	block, runs := strings.CutSuffix(p.next(t, heading), running)
	if !runs {
		t.Fatalf("%s: no relay is started by\n%s", heading, block)
	}
	// With exec, the relay receives the signals instead of the shell.
	return fixture.Program(t, "/bin/sh", p.environ, "-e", "-c", `cd "$0"; `+p.exports+block+"exec "+running, p.folder).Ready(t)
}
