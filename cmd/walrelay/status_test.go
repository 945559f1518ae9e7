package main

import (
	"encoding/json"
	nethttp "net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/relay"
	"walrelay/relay/monitor"
)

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
