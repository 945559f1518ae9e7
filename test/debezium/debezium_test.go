package debezium

import (
	"context"
	"errors"
	"strings"
	"testing"

	"walrelay/internal/localdev"
	"walrelay/test/harness/jars"
)

// If the jars are missing, the error identifies the program.
func TestFindWithoutJars(t *testing.T) {
	_, err := Find(context.Background(), localdev.Config{Cache: t.TempDir()}, false, nil)
	if !errors.Is(err, jars.ErrUnavailable) || !strings.HasPrefix(err.Error(), "Debezium "+Version+" cannot run here: ") {
		t.Errorf("%v", err)
	}
}

func TestConnectorReadsTheURL(t *testing.T) {
	got, err := Connector("postgres://relay:s%40fe@db.example:5433/shop?sslmode=disable", "public.outbox", "s", "p", map[string]string{"topic.prefix": "x"})
	if err != nil {
		t.Fatal(err)
	}

	for name, want := range map[string]string{
		"database.hostname": "db.example", "database.port": "5433", "database.user": "relay", "database.password": "s@fe",
		"database.dbname": "shop", "topic.prefix": "x", "slot.name": "s",
	} {
		if got[name] != want {
			t.Errorf("%s=%q, want %q", name, got[name], want)
		}
	}
}
