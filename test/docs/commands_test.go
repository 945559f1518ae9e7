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
	"walrelay/test/harness/logcheck"
	"walrelay/test/integration/fixture"
)

// shell matches the code blocks that a test runs.
var shell = regexp.MustCompile("(?ms)^```sh\n(.*?)^```$")

const (
	password = "secret\n"
	running  = "walrelay run\n"
	pageTime = 3 * time.Minute // timeout for all commands of a page
)

func TestFromPolling(t *testing.T) {
	if testing.Short() {
		t.Skip("needs servers: not with -short")
	}
	if _, err := exec.LookPath("psql"); err != nil {
		harness.Skip(t, "the commands of "+pollingPage, "psql is not on the PATH")
	}
	kafka := harness.Kafka(t)
	t.Run("from polling", func(t *testing.T) { fromPolling(t, kafka) })
	t.Run("polling beside the relay", func(t *testing.T) { withConcurrentWorker(t, kafka) })
}

// prepare creates the database that the pages assume, and installs the pg_hba.conf line from
// docs/guide/first-event.md.
func prepare(t *testing.T, server *harness.Server) *harness.Database {
	t.Helper()
	_, line, found := strings.Cut(read(t, "docs/guide/first-event.md"), "\nhost ")
	line, _, ended := strings.Cut(line, "\n")
	if !found || !ended {
		t.Fatal("docs/guide/first-event.md has no line for pg_hba.conf")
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

// runScript runs the script and returns its combined output. environ overrides the default variables.
// psql reads its password from standard input, and this test binary stands in for kafka-console-consumer.sh.
func runScript(t *testing.T, folder, script string, environ ...string) (string, error) {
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
	cmd.Env = append([]string{"PATH=" + programs(t) + ":" + os.Getenv("PATH"), "HOME=" + folder, "HTTP_ADDR=127.0.0.1:0"}, environ...)
	cmd.Stdin = strings.NewReader(password + password)
	cmd.Stdout = output
	cmd.Stderr = output

	// Detach from the controlling terminal, or psql would prompt there for the password.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	failed := cmd.Run()
	text, err := os.ReadFile(output.Name())
	if err != nil {
		t.Fatal(err)
	}

	logcheck.NoSQLErrors(t, string(text))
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
