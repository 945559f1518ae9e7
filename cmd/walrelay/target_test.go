package main

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/config"
	"walrelay/runner/status"
)

func TestCommandsVerifyTheRelay(t *testing.T) {
	const server = "postgres://relay@127.0.0.1:1/"
	for version, identity := range map[string]string{
		"current": `"database": "shop", "database_server": "db:5432", "database_servers": ["db:5432"]`,
	} {
		relay := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, `{"table": "public.outbox", "log_level": "info", `+identity+`}`)
		}))
		defer relay.Close()

		for _, c := range []struct {
			command, table, url string
			code                int
			want                string
		}{
			{"status", "", "", cli.ExitOK, "shop on db:5432"},
			{"status", "outbox", server + "shop", cli.ExitOK, "This relay connects to db:5432"},
			{"status", "billing", "", cli.ExitFailure, "not public.billing"},
			{"healthcheck", "", server + "crm", cli.ExitFailure, `not public.outbox in database "crm"`},
			{"log-level", "billing", server + "shop", cli.ExitFailure, "not public.billing"},
			{"log-level", "", server + "shop", cli.ExitOK, "info"},
		} {
			env := map[string]string{
				"HTTP_ADDR":    relay.Listener.Addr().String(),
				"OUTBOX_TABLE": c.table,
				"DATABASE_URL": c.url,
				"PGDATABASE":   "",
				"PGHOST":       "",
				"PGSERVICE":    "",
			}
			if code, stdout, stderr := call(t, env, c.command); code != c.code || !strings.Contains(stdout+stderr, c.want) {
				t.Errorf("%s relay, %+v: exit code %d\n%s%s", version, c, code, stdout, stderr)
			}
		}
	}
}

func TestStatusListsAllHosts(t *testing.T) {
	var of config.Pipeline
	of.Config.Database.URL = "postgres://relay@db:5432,127.0.0.1:1/shop"
	report := status.NewReport(of)
	report.Table = "public.outbox"
	relay := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _ = json.NewEncoder(w).Encode(report) }))
	defer relay.Close()

	env := map[string]string{"HTTP_ADDR": relay.Listener.Addr().String(), "DATABASE_URL": "", "PGDATABASE": "", "PGHOST": "", "PGSERVICE": ""}
	if _, stdout, stderr := call(t, env, "status"); !strings.Contains(stdout, "shop on db:5432, 127.0.0.1:1") {
		t.Errorf("got %s%s", stdout, stderr)
	}

	env["DATABASE_URL"] = "postgres://relay@127.0.0.1:1/shop"
	if _, stdout, stderr := call(t, env, "status"); strings.Contains(stdout, "This relay connects to") {
		t.Errorf("the relay's second host counts as another server: %s%s", stdout, stderr)
	}
	if report.Server != "db:5432" {
		t.Errorf("database_server is %q, but scripts expect one address", report.Server)
	}
}
