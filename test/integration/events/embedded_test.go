package events

import (
	"context"
	"log/slog"
	"strings"
	"testing"

	"walrelay/runner"
	"walrelay/test/integration/fixture"
)

// After runner.Migrate, walrelay migrate up has nothing to do, and the embedded relay publishes.
func TestEmbeddedShardsAndTenants(t *testing.T) {
	for _, c := range []struct {
		name, table  string
		settings     map[string]string
		publications string
	}{
		{"shards", "outbox", map[string]string{"RELAY_SHARDS": "2"}, "3"},
		{"tenants", "tenant_a.outbox", map[string]string{
			"OUTBOX_TABLES": "tenant_*.outbox", "OUTBOX_TABLE": "", "REPLICATION_SLOT": "", "REPLICATION_PUBLICATION": "",
		}, "1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := fixture.New(t, fixture.Bare(), fixture.Superuser())
			f.DB.Exec(t, "CREATE SCHEMA tenant_a")
			for name, value := range c.settings {
				f.Setenv(name, value)
			}

			o, err := runner.FromEnv(f.Environ(), slog.New(slog.NewTextHandler(t.Output(), nil)))
			if err != nil {
				t.Fatal(err)
			}

			o.Migration.Payload = "json"
			if err := runner.Migrate(t.Context(), o); err != nil {
				t.Fatal(err)
			}
			if got := f.DB.Text(t, "SELECT count(*)::text FROM pg_publication"); got != c.publications {
				t.Errorf("%s publications, want %s", got, c.publications)
			}
			if out := f.Walrelay(t, 0, "migrate", "up", "--payload", "json"); strings.Contains(out, "applied now") {
				t.Errorf("the command had more to do:\n%s", out)
			}

			r, err := runner.New(o)
			if err != nil {
				t.Fatal(err)
			}

			ctx, stop := context.WithCancel(t.Context())
			result := make(chan error)
			go func() { result <- r.Run(ctx) }()
			defer func() {
				stop()
				if err := <-result; err != nil {
					t.Error(err)
				}
			}()

			fixture.Await(t, "readiness", func() bool { return r.Ready() == nil })
			f.DB.Exec(t, "INSERT INTO "+c.table+` (aggregate_type, aggregate_id, event_type, payload)
				SELECT 'Order', n, 'OrderCreated', '{"b":1,"a":2}' FROM generate_series(1, 10) n`)
			if got := string(f.Events(t, 10)[0].Value); got != `{"b":1,"a":2}` {
				t.Errorf("the value is %s", got)
			}
		})
	}
}
