package status

import (
	"cmp"
	"fmt"
	"os"
	"slices"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/outbox"
	"walrelay/postgres"
)

// Target is the outbox that a command refers to. An empty field matches any relay, so that status
// works in a shell that has none of the relay's settings.
type Target struct {
	table, Database string
	Servers         []string
}

func targetFromEnv() (t Target) {
	cfg, _, _ := config.Load(os.Environ()) // errors in unrelated settings must not fail a health check
	if cfg.Database.URL != "" || os.Getenv("PGDATABASE") != "" || os.Getenv("PGSERVICE") != "" {
		t.Database, t.Servers = DatabaseOf(cfg.Database.URL)
	}

	if t.Database != "" || os.Getenv("OUTBOX_TABLE") != "" {
		t.table = cfg.Outbox.Table
		if table, err := outbox.ParseTable(t.table); err == nil {
			t.table = table.String()
		}
	}
	return t
}

func (t Target) matchesAny() bool { return t.table == "" && t.Database == "" && len(t.Servers) == 0 }

// DatabaseOf returns the database name and each host:port of a connection string.
func DatabaseOf(url string) (name string, servers []string) {
	db, err := postgres.ParseURL(url)
	if err != nil {
		return "", nil
	}
	return cmp.Or(db.Database, db.User), postgres.Addresses(&db.Config)
}

// wrongRelayError reports that the relay on HTTP_ADDR serves another table or database.
type wrongRelayError struct {
	addr      string
	got, want Target
	pipeline  string // if set, the relay lacks this pipeline
}

func (e *wrongRelayError) Error() string {
	if e.pipeline != "" {
		return fmt.Sprintf("the relay on %s has no pipeline %s: check HTTP_ADDR and RELAY_PIPELINES", e.addr, e.pipeline)
	}
	return fmt.Sprintf("the relay on %s serves %s in database %q, not %s in database %q: check HTTP_ADDR, OUTBOX_TABLE and DATABASE_URL",
		e.addr, printer.Escape(e.got.table), e.got.Database, printer.Escape(e.want.table), cmp.Or(e.want.Database, e.got.Database))
}

// verify checks that s describes the relay of t. It does not compare servers, because one server
// often has different addresses inside and outside a container.
func (t Target) verify(addr string, s Report) error {
	if len(s.Pipelines) > 0 && s.Pipelines[0].Pipeline == "" {
		s = s.Pipelines[0] // the shards of one table
	}
	if differs(t.table, s.Table) || differs(t.Database, s.Database) {
		return &wrongRelayError{addr: addr, got: Target{table: s.Table, Database: s.Database}, want: t}
	}
	return nil
}

// differs reports whether both values are known and unequal.
func differs(a, b string) bool { return a != "" && b != "" && a != b }

// disjoint reports whether both lists are known and have nothing in common.
func disjoint(a, b []string) bool {
	return len(a) > 0 && len(b) > 0 && !slices.ContainsFunc(a, func(s string) bool { return slices.Contains(b, s) })
}
