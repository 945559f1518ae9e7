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
	f.Setenv("ROUTER_TOPIC", "{service}.{aggregate}")
	for name, value := range map[string]string{"LOG_LEVEL": "trace", "LOG_FORMAT": "pretty", "DATABASE_URI": "mysql://db", "KAFKA_BROKER": "other:9092"} {
		f.Setenv(name, value) // the service's own
	}

	service := fixture.Program(t, program, f.Environ())
	var address []string
	fixture.Await(t, "the address of the metrics", func() bool {
		address = regexp.MustCompile(`status on (\S+)\n`).FindStringSubmatch(service.Log())
		return address != nil || !service.Running()
	})
	if address == nil {
		t.Fatal("the program has exited")
	}

	fixture.Await(t, "the migration", func() bool { return f.DB.Text(t, "SELECT (to_regclass('outbox') IS NOT NULL)::text") == "true" })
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

	// The commands work in the service's environment.
	f.Setenv("HTTP_ADDR", address[1])
	fixture.Await(t, "the row to be marked", func() bool { return f.DB.Text(t, "SELECT count(published_at)::text FROM outbox") == "1" })
	fixture.Contains(t, f.Walrelay(t, 0, "healthcheck"), "ok")
	fixture.Contains(t, f.Walrelay(t, 0, "healthcheck", "--ready"), "ok")
	fixture.Contains(t, f.Walrelay(t, 0, "status"), "relay     ready")
	fixture.Contains(t, f.Walrelay(t, 0, "audit", "--event-id", f.DB.Text(t, "SELECT event_id::text FROM outbox")), f.Service+".order")
	service.Stop(t)
}
