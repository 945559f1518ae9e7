package operations

import (
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

func TestStatusOfUnsupportedServer(t *testing.T) {
	t.Parallel()
	url := harness.Postgres(t, harness.Major(13)).URL("postgres")
	fixture.Contains(t, launch(t, []string{"DATABASE_URL=" + url, "HTTP_ADDR=off"}, "status").message(t, 1), "walrelay needs PostgreSQL 14 or later")
}

// If neither a relay nor the outbox can be reached, walrelay status reports why in one line.
func TestStatusWhenUnreachable(t *testing.T) {
	t.Parallel()
	server := harness.Postgres(t)
	const nowhere = "127.0.0.1:1"
	for name, test := range map[string]struct{ url, want string }{
		"postgresql is down": {"postgres://relay:" + secret + "@" + nowhere + "/shop", "no connection to PostgreSQL at " + nowhere},
		"wrong database":     {server.URL("nowhere"), `database "nowhere" does not exist`},
		"no outbox":          {server.URL("postgres"), "table public.outbox does not exist: run walrelay migrate up"},
	} {
		t.Run(strings.ReplaceAll(name, " ", "-"), func(t *testing.T) {
			fixture.Contains(t, launch(t, []string{"DATABASE_URL=" + test.url, "KAFKA_BROKERS=" + nowhere, "HTTP_ADDR=" + nowhere}, "status").message(t, 1), test.want)
		})
	}
}
