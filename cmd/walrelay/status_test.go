package main

import (
	"encoding/json"
	"log/slog"
	nethttp "net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/config"
	"walrelay/relay"
	"walrelay/relay/monitor"
)

func TestStepLevel(t *testing.T) {
	for _, c := range []struct {
		from slog.Level
		step int
		want slog.Level
	}{{slog.LevelInfo, 1, slog.LevelDebug}, {slog.LevelDebug, 1, slog.LevelDebug}, {slog.LevelInfo, -1, slog.LevelWarn},
		{slog.LevelError, -1, slog.LevelError}, {slog.LevelError, 1, slog.LevelWarn}} {
		if got := cli.StepLevel(c.from, c.step); got != c.want {
			t.Errorf("%v by %d: %v, want %v", c.from, c.step, got, c.want)
		}
	}
}

func TestFinalErrorFollowsLogFormat(t *testing.T) {
	for name, env := range map[string]map[string]string{
		"wrong configuration": {"LOG_FORMAT": "JSON", "RELAY_MODE": "quick", "KAFKA_BROKERS": "k:9092", "DATABASE_URL": "postgres://db/shop"},
	} {
		code, _, stderr := call(t, env, "run")
		if code == cli.ExitOK || stderr == "" {
			t.Errorf("%s: exit code %d and %q", name, code, stderr)
		}

		for line := range strings.Lines(stderr) {
			var entry struct{ Time, Level, Msg string }
			if err := json.Unmarshal([]byte(line), &entry); err != nil || entry.Level == "" || entry.Msg == "" {
				t.Errorf("%s: %v: %s", name, err, line)
			}
		}
	}
}

func TestStatusWithoutSettings(t *testing.T) {
	unset(t, "PGHOST")
	unset(t, "PGSERVICE")
	server := httptest.NewServer(nethttp.HandlerFunc(func(nethttp.ResponseWriter, *nethttp.Request) { panic(nethttp.ErrAbortHandler) }))
	defer server.Close()

	for url, want := range map[string]string{"": "load the relay's environment file", "mysql://db/shop": "\n  DATABASE_URL"} {
		code, _, stderr := call(t, map[string]string{"HTTP_ADDR": server.Listener.Addr().String(), "DATABASE_URL": url}, "status")
		if code != cli.ExitFailure || !strings.Contains(stderr, "no relay answers") || !strings.Contains(stderr, want) ||
			strings.Contains(stderr, "status.json") || strings.Contains(stderr, "IAM") {
			t.Errorf("DATABASE_URL=%s: exit code %d, want %q\n%s", url, code, want, stderr)
		}
	}
}

// An embedded relay serves a relay.Status, without the fields that the command adds.
func TestStatusOfAnEmbeddedRelay(t *testing.T) {
	now := time.Now()
	pending := int64(25)
	oldest := 600.0
	for _, c := range []struct {
		ready       bool
		text, state string
	}{{true, "ready, but LAGGING", `"state": "lagging"`}, {false, "NOT READY: kafka unreachable", `"state": "not ready"`}} {
		status := relay.Status{Mode: "wal", Phase: "streaming", Ready: c.ready, Reason: "kafka unreachable", Flow: monitor.Flow{Table: "public.outbox"},
			Backlog: monitor.Backlog{Counted: &now, Pending: &pending, Oldest: &oldest}}
		server := httptest.NewServer(nethttp.HandlerFunc(func(w nethttp.ResponseWriter, _ *nethttp.Request) { _ = json.NewEncoder(w).Encode(status) }))
		env := map[string]string{"HTTP_ADDR": server.Listener.Addr().String()}
		_, text, _ := call(t, env, "status")
		_, asJSON, _ := call(t, env, "status", "--json")
		server.Close()
		if !strings.Contains(text, c.text) || strings.Contains(text, "database") || !strings.Contains(asJSON, c.state) {
			t.Errorf("want %q and %s, and no database:\n%s%s", c.text, c.state, text, asJSON)
		}
	}
}

func TestEffectiveSettings(t *testing.T) {
	cfg, _, err := config.Load([]string{
		"DATABASE_URL=postgres://me:secret@db/shop", "KAFKA_BROKERS=a:1,b:2", "RELAY_MODE=WAL", "KAFKA_SASL_MECHANISM=plain",
		"KAFKA_SASL_USERNAME=u", "KAFKA_SASL_PASSWORD=hush", "LOG_LEVEL=info",
	})
	if err != nil {
		t.Fatal(err)
	}

	got := map[string]config.Value{}
	for _, v := range config.Effective(cfg) {
		got[v.Name] = v
	}

	for name, want := range map[string]config.Value{
		"DATABASE_URL": {Value: "postgres://me@db:5432/shop"}, "KAFKA_BROKERS": {Value: "a:1,b:2"}, "RELAY_MODE": {Value: "wal"},
		"KAFKA_SASL_PASSWORD": {Value: "(set)"}, "LOG_LEVEL": {Value: "INFO", Default: true}, "RELAY_SWEEP_INTERVAL": {Value: "1m0s", Default: true},
	} {
		if want.Name = name; got[name] != want {
			t.Errorf("%+v, want %+v", got[name], want)
		}
	}
}
