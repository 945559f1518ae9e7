package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// The server answers like an older release, which ignores the view, so the command must also apply it.
func TestStatusRequestsAndAppliesItsView(t *testing.T) {
	queries := make(chan string, 1)
	relay := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		queries <- r.URL.RawQuery
		fmt.Fprint(w, `{"pid": 1, "log_level": "info", "pipelines": [`)
		for i := range 50 {
			fmt.Fprintf(w, `{"pipeline": "t_%d.outbox", "pid": 1, "ready": true, "phase": "standby", "led": true},`, i)
		}
		fmt.Fprint(w, `{"pipeline": "z.outbox", "pid": 1, "ready": true, "phase": "standby", "led": false}]}`)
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
		if code != exitOK {
			t.Fatalf("%s: exit code %d: %s", c.args, code, stderr)
		}
		if query := <-queries; query != c.query || strings.Count(stdout, ".outbox") != c.listed || !strings.Contains(stdout, c.want) {
			t.Errorf("%s: query %q, output:\n%s", c.args, query, stdout)
		}
	}
}
