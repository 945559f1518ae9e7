//go:build unix

package docs

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// shell matches the sh code blocks of a page, which the test runs in order:
//   - All blocks share one shell, so variables carry over.
//   - A block that ends in "walrelay run" runs in the background until the end of the page.
//   - Server addresses are replaced with the test's, and HTTP listens on a free port.
//   - psql reads its password from standard input.
//   - This test binary stands in for kafka-console-consumer.sh (see consumer_test.go).
//
// Blocks that must not run, such as installation steps, are not tagged sh.
var shell = regexp.MustCompile("(?ms)^```sh\n(.*?)^```$")

const (
	password = "secret\n"
	running  = "walrelay run\n"
	pageTime = 3 * time.Minute // timeout for all commands of a page
)

func TestCommands(t *testing.T) {
	if testing.Short() {
		t.Skip("needs servers: not with -short")
	}
	if _, err := exec.LookPath("psql"); err != nil {
		harness.Skip(t, "the commands of the README", "psql is not on the PATH")
	}
	kafka := harness.OwnKafka(t) // the subtests share it, since each page uses different topics
	t.Run("README", func(t *testing.T) {
		run(t, "README.md", kafka, map[string]string{"outbox": `{"total": 9.90}`})
	})
	t.Run("getting started", func(t *testing.T) {
		run(t, "docs/getting-started.md", kafka, map[string]string{"outbox": `{"parcels": 2}`})
	})
	t.Run("from polling", func(t *testing.T) { fromPolling(t, kafka) })
	t.Run("polling beside the relay", func(t *testing.T) { withConcurrentWorker(t, kafka) })
}

// run executes a page's commands. events maps each table to a payload that must be consumed and
// whose row must be marked as published.
func run(t *testing.T, page string, kafka *harness.Cluster, events map[string]string) {
	server := harness.Fresh(t, harness.NoSync())
	shop := prepare(t, server)
	address := strings.NewReplacer("localhost:5432", hostPort(t, server), "localhost:9092", kafka.Brokers())

	folder := t.TempDir()
	script := script(t, folder, address.Replace(read(t, page)))
	output, err := runScript(t, folder, script)
	if err != nil {
		t.Fatalf("%s: %v\n%s\n%s", page, err, script, output)
	}
	for table, payload := range events {
		if !strings.Contains("\n"+output, "\n"+payload+"\n") {
			t.Errorf("%s: no consumer has printed %s:\n%s", page, payload, output)
		}
		shop.Eventually(fixture.Within(t, fixture.Limit), t, "1", "SELECT count(*) FROM "+table+" WHERE published_at IS NOT NULL")
	}
}

// prepare creates the database that the pages assume, and installs the pg_hba.conf line from
// docs/getting-started.md.
func prepare(t *testing.T, server *harness.Server) *harness.Database {
	t.Helper()
	_, line, found := strings.Cut(read(t, "docs/getting-started.md"), "\nhost ")
	line, _, ended := strings.Cut(line, "\n")
	if !found || !ended {
		t.Fatal("docs/getting-started.md has no line for pg_hba.conf")
	}
	rules := "local all postgres trust\nhost all postgres 127.0.0.1/32 trust\nhost " + strings.Replace(line, "10.0.0.5", "127.0.0.1", 1) + "\n"

	admin := &harness.Database{Server: server, Name: "postgres"}
	if err := os.WriteFile(admin.Text(t, "SHOW hba_file"), []byte(rules), 0o600); err != nil {
		t.Fatal(err)
	}
	admin.Exec(t, "SELECT pg_reload_conf()")
	admin.Exec(t, "CREATE DATABASE shop")
	return &harness.Database{Server: server, Name: "shop"}
}

func hostPort(t *testing.T, server *harness.Server) string {
	t.Helper()
	cfg, err := pgx.ParseConfig(server.URL("shop"))
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("%s:%d", cfg.Host, cfg.Port)
}

// script joins a page's blocks into a shell script that finally stops each relay and checks that it
// exits cleanly.
func script(t *testing.T, folder, text string) string {
	t.Helper()
	blocks := shell.FindAllStringSubmatch(text, -1)
	if len(blocks) == 0 {
		t.Fatal("the page has no commands")
	}
	var b strings.Builder
	b.WriteString("set -e\ntrap '[ -z \"$relays\" ] || kill $relays' EXIT\n")
	for n, block := range blocks {
		commands, runs := strings.CutSuffix(block[1], running)
		if !runs {
			b.WriteString(commands)
			continue
		}
		terminal := filepath.Join(folder, fmt.Sprintf("terminal-%d", n))
		// exec makes the relay, not the shell, receive SIGTERM.
		if err := os.WriteFile(terminal, []byte("set -e\n"+commands+"exec "+running), 0o600); err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(&b, "env -i PATH=\"$PATH\" HTTP_ADDR=\"$HTTP_ADDR\" sh %s < /dev/null & relays=\"$relays $!\"\n", terminal)
	}
	b.WriteString("trap - EXIT\nfor relay in $relays; do kill $relay; wait $relay; done\n")
	return b.String()
}

// runScript runs the script and returns its combined output.
func runScript(t *testing.T, folder, script string) (string, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), pageTime)
	defer cancel()
	output, err := os.Create(filepath.Join(folder, "output"))
	if err != nil {
		t.Fatal(err)
	}
	defer output.Close()
	cmd := exec.CommandContext(ctx, "sh", "-c", script)
	cmd.Dir = folder
	cmd.Env = []string{"PATH=" + programs(t) + ":" + os.Getenv("PATH"), "HOME=" + folder, "HTTP_ADDR=127.0.0.1:0"}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(password+password), output, output
	// Detach from the controlling terminal, or psql would prompt there for the password.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	failed := cmd.Run()
	text, err := os.ReadFile(output.Name())
	if err != nil {
		t.Fatal(err)
	}
	return string(text), failed
}

// programs returns a PATH directory with walrelay and the stand-in commands.
func programs(t *testing.T) string {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	folder := t.TempDir()
	for name, path := range map[string]string{"walrelay": fixture.Build(t), consumer: self, outboxWorker: self} {
		if err := os.Symlink(path, filepath.Join(folder, name)); err != nil {
			t.Fatal(err)
		}
	}
	return folder
}
