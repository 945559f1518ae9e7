package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/outbox"
	"walrelay/runner/status"
)

// target is the outbox that a command refers to. An empty field matches any relay, so that status
// works in a shell that has none of the relay's settings.
type target struct {
	table, database string
	servers         []string
}

func targetFromEnv() (t target) {
	cfg, _, _ := config.Load(os.Environ()) // errors in unrelated settings must not fail a health check
	if cfg.Database.URL != "" || os.Getenv("PGDATABASE") != "" || os.Getenv("PGSERVICE") != "" {
		t.database, t.servers = status.DatabaseOf(cfg.Database.URL)
	}

	if t.database != "" || os.Getenv("OUTBOX_TABLE") != "" {
		t.table = cfg.Outbox.Table
		if table, err := outbox.ParseTable(t.table); err == nil {
			t.table = table.String()
		}
	}
	return t
}

// WrongRelayError reports that the relay on HTTP_ADDR serves another table or database.
type WrongRelayError struct {
	addr      string
	got, want target
	pipeline  string // if set, the relay lacks this pipeline
}

func (e *WrongRelayError) Error() string {
	if e.pipeline != "" {
		return fmt.Sprintf("the relay on %s has no pipeline %s: check HTTP_ADDR and RELAY_PIPELINES", e.addr, e.pipeline)
	}
	return fmt.Sprintf("the relay on %s serves %s in database %q, not %s in database %q: check HTTP_ADDR, OUTBOX_TABLE and DATABASE_URL",
		e.addr, printer.Escape(e.got.table), e.got.database, printer.Escape(e.want.table), cmp.Or(e.want.database, e.got.database))
}

// verify checks that s describes the relay of t. It does not compare servers, because one server
// often has different addresses inside and outside a container.
func (t target) verify(addr string, s status.Report) error {
	if len(s.Pipelines) > 0 && s.Pipelines[0].Pipeline == "" {
		s = s.Pipelines[0] // the shards of one table
	}
	if differs(t.table, s.Table) || differs(t.database, s.Database) {
		return &WrongRelayError{addr: addr, got: target{table: s.Table, database: s.Database}, want: t}
	}
	return nil
}

// differs reports whether both values are known and unequal.
func differs(a, b string) bool { return a != "" && b != "" && a != b }

// Verify returns a WrongRelayError if the relay reports that it serves a different outbox. It ignores other errors,
// because a slow status request must not restart a container.
func (c Client) Verify(ctx context.Context) error {
	if t := targetFromEnv(); t.table == "" && t.database == "" && len(t.servers) == 0 && config.PipelineNames(os.Environ()) == nil {
		return nil
	}

	_, err := c.Status(ctx, status.View{Limit: 1})
	if _, wrong := errors.AsType[*WrongRelayError](err); wrong {
		return err
	}
	return nil
}

// OtherServers returns the database servers of the environment if the relay of s uses none of them.
func OtherServers(s status.Report) []string {
	servers := targetFromEnv().servers
	if cli.IsTable(s.Pipeline) || len(s.Servers) == 0 || slices.ContainsFunc(servers, func(server string) bool { return slices.Contains(s.Servers, server) }) {
		return nil
	}
	return servers
}
