package events

import (
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// testEmbedded runs examples/go/embedded on an empty database.
func testEmbedded(t *testing.T, program string) {
	f := fixture.New(t, fixture.Bare(), fixture.Superuser())
	service := fixture.Program(t, program, f.Environ())
	var address []string
	fixture.Await(t, "the address of the metrics", func() bool {
		address = regexp.MustCompile(`status on (\S+)\n`).FindStringSubmatch(service.Log())
		return address != nil || !service.Running()
	})
	if address == nil {
		t.Fatal("the program has exited")
	}

	f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '41', 'OrderCreated', '{}')`)
	if r := f.Events(t, 1)[0]; r.Topic != f.Service+".order" || string(r.Key) != "41" {
		t.Errorf("topic %s, key %s", r.Topic, r.Key)
	}

	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	fixture.Await(t, "the event and the lag in the metrics", func() bool {
		response, err := client.Get("http://" + address[1] + "/metrics")
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		text, err := io.ReadAll(response.Body)
		return err == nil && strings.Contains(string(text), "\noutbox_published_total 1\n") && strings.Contains(string(text), "\noutbox_lag_seconds ")
	})

	// The commands of the runbook work with the settings that docs/deploy/embedding.md lists.
	f.Setenv("HTTP_ADDR", address[1])
	f.Setenv("ROUTER_TOPIC", "{service}.{aggregate}")
	f.Settled(t)
	fixture.Contains(t, f.Walrelay(t, 0, "healthcheck"), "ok")
	fixture.Contains(t, f.Walrelay(t, 0, "healthcheck", "--ready"), "ok")
	fixture.Contains(t, f.Walrelay(t, 0, "status"), "relay     ready")
	fixture.Contains(t, f.Walrelay(t, 0, "audit", "--event-id", f.DB.Text(t, "SELECT event_id::text FROM outbox")), f.Service+".order")
	service.Stop(t)
}
