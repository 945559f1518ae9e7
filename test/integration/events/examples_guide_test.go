package events

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// testServiceWithGuide runs a service with the table and the role that the guide creates, and without
// the SQL functions, which the guide does not install.
func testServiceWithGuide(t *testing.T, l language, folder string) {
	page, err := os.ReadFile("../../../docs/guide/writing-events.md")
	if err != nil {
		t.Fatal(err)
	}

	f := fixture.New(t)
	role := f.DB.Name + "_service"
	setup := regexp.MustCompile(`(?s)create role shop_service.*?\nSQL`).Find(page)
	f.DB.Exec(t, strings.ReplaceAll(strings.TrimSuffix(string(setup), "SQL"), "shop_service", role))
	cfg := f.Config(t)
	cfg.Database.URL = strings.Replace(f.DB.URL(), "postgres@", role+"@", 1)
	args := append(l.service[:len(l.service):len(l.service)], "43", "9.90")
	if s := fixture.Program(t, "/bin/sh", environ(t, cfg, ""), l.command(folder, args)...); s.Code(t) != 0 {
		t.Fatalf("the service has failed:\n%s", s.Log())
	}

	got := f.DB.Text(t, "SELECT concat_ws(' ', o.id, o.status, e.event_type, e.payload->>'total') FROM orders o JOIN outbox e ON e.aggregate_id = o.id")
	if want := "43 created OrderCreated 9.90"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
