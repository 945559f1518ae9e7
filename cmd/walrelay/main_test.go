package main

import (
	"bytes"
	"encoding/json"
	"net"
	nethttp "net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/config"
	"walrelay/test/harness"
	"walrelay/test/harness/logcheck"
)

func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }

// call runs one command line with env as the only walrelay settings.
func call(t *testing.T, env map[string]string, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	for _, s := range config.Settings() {
		unset(t, s.Name)
	}

	for name, value := range env {
		t.Setenv(name, value)
	}
	var out, errs bytes.Buffer
	code = execute(t.Context(), args, &out, &errs)
	logcheck.NoSQLErrors(t, out.String()+errs.String())
	return code, out.String(), errs.String()
}

// unset removes a variable for the duration of the test.
func unset(t *testing.T, name string) {
	t.Setenv(name, "") // restores it at the end
	if err := os.Unsetenv(name); err != nil {
		t.Fatal(err)
	}
}

func TestExitCodes(t *testing.T) {
	good := map[string]string{"DATABASE_URL": "postgres://relay:hunter22@127.0.0.1:1/shop", "KAFKA_BROKERS": "127.0.0.1:1"}
	for _, c := range []struct {
		args string
		env  map[string]string
		code int
		want string // substring of the output
	}{
		{"", nil, cli.ExitOK, "walrelay migrate up"},
		{"--help", nil, cli.ExitOK, "Exit codes:"},
		{"version", nil, cli.ExitOK, "walrelay "},
		{"config", nil, cli.ExitOK, "REPLICATION_SLOT"},
		{"config --check", good, cli.ExitOK, "ok: public.outbox of postgres://relay@127.0.0.1:1/shop to 127.0.0.1:1"},
		{"config --check", nil, cli.ExitConfig, "2 problems"},
		{"run", map[string]string{"KAFKA_LINGER": "x"}, cli.ExitConfig, "3 problems"},
		{"run", map[string]string{"DATABASE_URL": "postgres://db/shop", "KAFKA_BROKERS": "k:9092", "LOG_FORMAT": "xml"}, cli.ExitConfig, "1 problem;"},
		{"doctor now", good, cli.ExitConfig, "takes no arguments"},
		{"rnu", nil, cli.ExitConfig, `did you mean run?`},
		{"run now", nil, cli.ExitConfig, "takes no arguments"},
		{"run --fast", nil, cli.ExitConfig, "walrelay run --help"},
		{"migrate dwon", nil, cli.ExitConfig, "unknown command"},
		{"config --check --json", nil, cli.ExitConfig, "cannot be combined"},
		{"demo --rate -1", nil, cli.ExitConfig, "--rate"},
		{"demo --rate NaN", nil, cli.ExitConfig, "--rate"},
		{"demo --for x", nil, cli.ExitConfig, "--for"},
		{"migrate print", nil, cli.ExitOK, `create table "public"."outbox"`},
		{"migrate print --payload text", map[string]string{"OUTBOX_TABLE": "sales.events"}, cli.ExitOK, `create table "sales"."events"`},
		{"migrate print --partitioned", map[string]string{"OUTBOX_TABLE": "sales.events"}, cli.ExitOK, `partition of "sales"."events"`},
		{"migrate print --payload xml", nil, cli.ExitConfig, "jsonb, json, text or bytea"},
		{"migrate role --name r", map[string]string{"RELAY_AFTER_PUBLISH": "delete"}, cli.ExitOK, `delete on "public"."outbox" to "r"`},
		{"migrate up", nil, cli.ExitConfig, "DATABASE_URL (or DATABASE_URL_FILE) is not set"},
		{"migrate up", good, cli.ExitFailure, "in DATABASE_URL"},
		{"dead-letter", nil, cli.ExitOK, "update outbox_dead_letter set topic = null"},
		{"dead-letter list", nil, cli.ExitConfig, "DATABASE_URL (or DATABASE_URL_FILE) is not set"},
		{"dead-letter list --reason odd", good, cli.ExitConfig, "use error, blocked or paused"},
		{"dead-letter list --since yesterday", good, cli.ExitConfig, "or 2h for two hours ago"},
		{"dead-letter list", good, cli.ExitFailure, "no connection to PostgreSQL"},
		{"dead-letter show", good, cli.ExitConfig, "by its event id"},
		{"dead-letter retry --wait -1s", good, cli.ExitConfig, "--limit and --wait"},
		{"dead-letter discard --yes", good, cli.ExitConfig, "specify which rows to discard"},
		{"dead-letter discard --limit 3 --yes", good, cli.ExitConfig, "specify which rows to discard"},
		{"pause --status --topic t", good, cli.ExitConfig, "cannot be combined"},
		{"resume now", good, cli.ExitConfig, "takes no arguments"},
		{"replay", good, cli.ExitConfig, "or --all"},
		{"replay --all", nil, cli.ExitConfig, "2 problems"},
		{"replay --all", good, cli.ExitFailure, "no connection to PostgreSQL"},
		{"healthcheck", map[string]string{"HTTP_ADDR": "127.0.0.1:1", "KAFKA_LINGER": "x"}, cli.ExitFailure, "no relay answers on 127.0.0.1:1"},
		{"healthcheck", map[string]string{"HTTP_ADDR": "off"}, cli.ExitConfig, "cannot be checked"},
	} {
		t.Run(c.args, func(t *testing.T) {
			code, stdout, stderr := call(t, c.env, strings.Fields(c.args)...)
			if code != c.code || !strings.Contains(stdout+stderr, c.want) {
				t.Errorf("exit code %d, want %d and %q\n%s%s", code, c.code, c.want, stdout, stderr)
			}
			if strings.Contains(stdout+stderr, "hunter22") {
				t.Error("the password was printed")
			}
			if code != cli.ExitOK && stdout != "" {
				t.Errorf("a failure printed to standard output: %s", stdout)
			}
		})
	}
}

func TestEveryCommandHasHelp(t *testing.T) {
	for _, cmd := range newRoot().Commands() {
		if cmd.Short == "" || cmd.Long == "" && cmd.Name() != "version" {
			t.Errorf("%s has no help", cmd.Name())
		}
	}
}

func TestHelpIsNarrow(t *testing.T) {
	const width = 110
	var check func(*cobra.Command)
	check = func(cmd *cobra.Command) {
		for line := range strings.SplitSeq(cmd.Long+"\n"+cmd.UsageString(), "\n") {
			if utf8.RuneCountInString(line) > width {
				t.Errorf("the help of %s has a line of more than %d columns: %s", cmd.CommandPath(), width, line)
			}
		}
		for _, sub := range cmd.Commands() {
			check(sub)
		}
	}
	check(newRoot())
}

func TestConfigAsJSON(t *testing.T) {
	_, stdout, _ := call(t, nil, "config", "--json")
	var all []struct{ Name, Default, Meaning string }
	if err := json.Unmarshal([]byte(stdout), &all); err != nil || len(all) != len(config.Settings()) {
		t.Errorf("%d settings, %v", len(all), err)
	}
}

func TestHealthcheckEndpoints(t *testing.T) {
	server := httptest.NewServer(nethttp.HandlerFunc(func(w nethttp.ResponseWriter, r *nethttp.Request) {
		if r.URL.Path == "/readyz" {
			nethttp.Error(w, "no message for 20s", nethttp.StatusServiceUnavailable)
			return
		}
		_, _ = w.Write([]byte("ok\n"))
	}))
	defer server.Close()

	_, port, err := net.SplitHostPort(server.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}

	// A wildcard address is reached over loopback, and proxy settings are ignored.
	env := map[string]string{"HTTP_ADDR": ":" + port, "HTTP_PROXY": "http://127.0.0.1:1"}
	if code, stdout, stderr := call(t, env, "healthcheck"); code != cli.ExitOK || stdout != "ok\n" {
		t.Errorf("%d %q %q", code, stdout, stderr)
	}
	if code, _, stderr := call(t, env, "healthcheck", "--ready"); code != cli.ExitFailure || !strings.Contains(stderr, "unhealthy: no message for 20s") {
		t.Errorf("%d %q", code, stderr)
	}
}
