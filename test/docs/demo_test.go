//go:build unix

package docs

import (
	"errors"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/localdev"
	"walrelay/test/harness"
	"walrelay/test/harness/logcheck"
	"walrelay/test/integration/fixture"
)

// runningDemo is "walrelay demo", with a pipe in place of the keyboard.
type runningDemo struct {
	cmd    *exec.Cmd
	input  io.WriteCloser
	output fixture.Log
	exited chan struct{}
}

func startDemo(t *testing.T, args ...string) *runningDemo {
	t.Helper()
	if testing.Short() {
		t.Skip("needs a server: not with -short")
	}

	postgres := localdev.Config{Bin: os.Getenv("PG_BIN"), Cache: os.Getenv("WALRELAY_CACHE")}
	if _, err := localdev.Find(t.Context(), postgres, 0); errors.Is(err, localdev.ErrNotFound) {
		harness.Skip(t, "walrelay demo", "no PostgreSQL is installed or fetched")
	}

	d := &runningDemo{cmd: exec.CommandContext(t.Context(), fixture.Build(t), append([]string{"demo"}, args...)...), exited: make(chan struct{})}
	d.cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + os.Getenv("HOME"), "HTTP_ADDR=" + anyPort,
		"PG_BIN=" + postgres.Bin, "WALRELAY_CACHE=" + postgres.Cache}
	d.cmd.Stdout = &d.output
	d.cmd.Stderr = &d.output
	d.cmd.Cancel = func() error { return d.cmd.Process.Signal(syscall.SIGINT) }
	d.cmd.WaitDelay = fixture.Limit
	var err error
	d.input, err = d.cmd.StdinPipe()
	if err := errors.Join(err, d.cmd.Start()); err != nil {
		t.Fatal(err)
	}

	go func() { _ = d.cmd.Wait(); close(d.exited) }() // stop checks the exit code
	t.Cleanup(func() {
		<-d.exited
		logcheck.NoSQLErrors(t, d.output.String())
		if t.Failed() {
			t.Logf("the demo's output:\n%s", &d.output)
		}
	})
	return d
}

func (d *runningDemo) paste(t *testing.T, text string) {
	t.Helper()
	if _, err := io.WriteString(d.input, text); err != nil {
		t.Fatal(err)
	}
}

// await waits until the output matches the pattern, and returns the submatches.
func (d *runningDemo) await(t *testing.T, pattern string) (found []string) {
	t.Helper()
	expected := regexp.MustCompile(pattern)
	fixture.Await(t, "the demo to print "+pattern, func() bool {
		found = expected.FindStringSubmatch(d.output.String())
		return found != nil
	})
	return found
}

// connect opens the connection of a user's own service.
func (d *runningDemo) connect(t *testing.T) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), d.await(t, `export DATABASE_URL='(.*)'\n +export KAFKA_BROKERS=127\.0\.0\.1:\d+\n`)[1])
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close(t.Context()) })
	return conn
}

// stop presses Ctrl-C, and expects a summary that matches the pattern.
func (d *runningDemo) stop(t *testing.T, summary string) {
	t.Helper()
	if err := d.cmd.Process.Signal(syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	d.await(t, summary)
	<-d.exited
	if !d.cmd.ProcessState.Success() {
		t.Errorf("the demo has ended with %v", d.cmd.ProcessState)
	}
}

const insertInto = "insert into outbox (aggregate_type, aggregate_id, event_type, payload, topic) values "

func TestDemoShowsTheReadmesEventAndAnyOther(t *testing.T) {
	args := regexp.MustCompile(`(?m)^make demo ARGS='(.*)'$`).FindStringSubmatch(read(t, "README.md"))
	if args == nil {
		t.Fatal("README.md does not start the demo with arguments")
	}

	d := startDemo(t, strings.Fields(args[1])...)
	service := d.connect(t)
	d.paste(t, blocks(t, "README.md", "sql", 1)[0])
	if got, want := d.await(t, `(?s)\n(topic .*?\n)\n`)[1], blocks(t, "README.md", "", 1)[0]; !showsOutput(want, got, false) {
		t.Errorf("README.md shows:\n%s", want)
	}

	d.paste(t, "insert into outbx values (1);\n"+insertInto+`('Invoice', E'7\x1b[2J', 'Deleted', null, 'any.topic');`+"\n")
	d.await(t, `ERROR: relation "outbx" does not exist\n`)
	d.await(t, `topic +any\.topic\nkey +7\\x1b\[2J\nvalue +NULL\n`)

	d.paste(t, insertInto+"('Order', '9', 'Big', to_jsonb(repeat('x', 2000000)), null), ('Order', '9', 'Big', to_jsonb(repeat('y', 5000)), null);\n")
	d.await(t, `is a dead letter.*\nreason .*KAFKA_MAX_MESSAGE_BYTES`)
	discard := d.await(t, `reason +it is blocked by .*\naction .*\n +(.*)\n`)[1]
	if output, err := runScript(t, t.TempDir(), discard+" --yes", "PATH=/nowhere"); err != nil {
		t.Fatalf("%s: %v\n%s", discard, err, output)
	}
	d.await(t, `value +"y{999}… \(5002 bytes\)\n`)

	// The demo outlasts its input, and leaves the name of its sample table to the user's service.
	d.input.Close()
	d.await(t, "Standard input has ended")
	if _, err := service.Exec(t.Context(), "create table orders (); "+insertInto+"('Order', '42', 'OrderShipped', '{}', null)"); err != nil {
		t.Fatal(err)
	}
	d.await(t, `topic +shop\.order\.shipped\nkey +42\n`)
	d.stop(t, `summary\n +yours +4 records and 2 dead letters shown\n`)
}

func TestDemoShowsOwnEventsAmongThoseOfItsService(t *testing.T) {
	d := startDemo(t)
	if _, err := d.connect(t).Exec(t.Context(), insertInto+"('Order', 'mine', 'OrderCreated', '{}', null)"); err != nil {
		t.Fatal(err)
	}
	d.await(t, `topic +shop\.order\.created\nkey +mine\n`)
	d.await(t, `shop\.order\.confirmed +1001 +OrderConfirmed`)
	d.stop(t, `(?s)0 lost, 0 duplicates.*yours +1 record and 0 dead letters shown\n`)
}
