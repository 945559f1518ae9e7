package frameworks

import (
	"path/filepath"
	"strings"
	"testing"

	"walrelay/test/harness"
)

var pgxGoose = stack{
	heading: "pgx and goose", project: "pgx", probe: "command -v go", manifest: "install.txt", install: goInstall,
	build: "sh -e module.sh; go build -ldflags='-s -w' -o bin/ ./...", migrate: `PATH="$LIBRARIES:$PATH" sh -e migrate.sh`, serve: "bin/service serve",
}

func TestPgxAndGoose(t *testing.T) {
	clone, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}

	p := newProject(t, pgxGoose.with(edit{"=../walrelay", "='" + clone + "'"}))
	name, value, _ := strings.Cut(readRecipe(t, "Watermill").span(t, "ROUTER_HEADERS="), "=")
	p.Setenv(name, value)
	s := p.startService(t)
	s.DB.Exec(t, "REVOKE SELECT ON outbox FROM "+s.service+"; GRANT INSERT ON orders TO "+s.service)
	s.checkOrder(t)

	s.failConsumer(t, 1)
	s.start(t, s.service, "exec bin/consumer")
	s.checkConsumer(t)

	record := s.Events(t, 1)[0]
	id, _ := harness.HeaderOf(record, "event_id")
	if uuid, _ := harness.HeaderOf(record, "_watermill_message_uuid"); uuid != id || id == "" {
		t.Errorf("Watermill's header is %q, and the event id is %q", uuid, id)
	}

	// The page's last commands. They start a consumer whose group is new, as a reader's is.
	s.run(t, s.owner, `sed 's/"`+s.Service+`"/"`+s.Service+`-first"/' consumer/main.go > main.go; mv main.go consumer`)
	s.start(t, s.owner, "exec sh -e run.sh").await(t, "order 42 is paid")
}
