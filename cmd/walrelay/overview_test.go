package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/runner/status"
)

func TestStatusRequestsItsView(t *testing.T) {
	queries := make(chan string, 1)
	relay := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		queries <- r.URL.RawQuery
		var reports []status.Report
		for i := range 51 {
			s := status.Report{Pipeline: fmt.Sprintf("t_%d.outbox", i), ProcessInfo: status.ProcessInfo{PID: 1}}
			s.Ready, s.Phase, s.HasLeader = true, "standby", new(i < 50)
			if i == 50 {
				s.Pipeline = "z.outbox"
			}
			reports = append(reports, s)
		}
		limit, _ := strconv.Atoi(r.FormValue("limit"))
		view := status.View{Filter: r.FormValue("filter"), Limit: limit}
		_ = json.NewEncoder(w).Encode(status.NewOverview(status.ProcessInfo{PID: 1, LogLevel: "info"}, reports, view, time.Now()).Body())
	}))
	defer relay.Close()

	for _, c := range []struct {
		args, query string
		listed      int
		want        string
	}{
		{"status", "limit=40", 40, "TABLE\nz.outbox     no leader"},
		{"status --all", "limit=2147483647", 51, "TABLE\nz.outbox     no leader"},
		{"status --filter t_4", "filter=t_4&limit=40", 11, "51 pipelines: 1 no leader, 50 leader elsewhere"},
		{"status --filter a&b", "filter=a%26b&limit=40", 0, "No pipeline matches the filter."},
		{"status --json", "", 51, `"phase": "standby"`},
		{"status --json --filter z.", "filter=z.", 1, `"state": "no leader"`},
		{"log-level", "limit=1", 0, "info"},
	} {
		code, stdout, stderr := call(t, map[string]string{"HTTP_ADDR": relay.Listener.Addr().String()}, strings.Fields(c.args)...)
		if code != cli.ExitOK {
			t.Fatalf("%s: exit code %d: %s", c.args, code, stderr)
		}
		if query := <-queries; query != c.query || strings.Count(stdout, ".outbox") != c.listed || !strings.Contains(stdout, c.want) {
			t.Errorf("%s: query %q, output:\n%s", c.args, query, stdout)
		}
	}
}
