// Package storetest gives the tests of single SQL statements a migrated outbox on a real server, without a relay or Kafka.
// The simulation answers the engine's statements from Go, so it cannot notice a fault in their conditions.
package storetest

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/caarlos0/env/v11"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/migrations"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/setup"
	"walrelay/postgres/table"
	"walrelay/postgres/tablecheck"
	"walrelay/test/harness"
)

// Rig is the table public.outbox in a database of its own, as a relay with RELAY_AFTER_PUBLISH=mark sees it.
type Rig struct {
	Outbox *table.Outbox
	Info   table.Info
	DB     *harness.Database
	Conn   *pgx.Conn // the relay's

	app    *pgx.Conn
	tracer tracer
}

// tracer calls a function once, before the relay sends the statement that has a tag.
type tracer struct {
	tag    string
	before func()
}

func (tr *tracer) TraceQueryStart(ctx context.Context, _ *pgx.Conn, query pgx.TraceQueryStartData) context.Context {
	if before := tr.before; before != nil && strings.Contains(query.SQL, "/* walrelay:"+tr.tag+" */") {
		tr.before = nil
		before()
	}
	return ctx
}

func (*tracer) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

// New runs the SQL in ddl, and then the migrations, which create the outbox unless it exists. Each setting is a
// variable of outbox.Config, as NAME=value.
func New(t *testing.T, ddl string, settings ...string) *Rig {
	t.Helper()
	r := &Rig{DB: harness.Postgres(t).Database(t)}
	r.app = r.DB.Connect(t)
	r.Exec(t, ddl)

	cfg, err := env.ParseAsWithOptions[outbox.Config](env.Options{Environment: env.ToMap(settings)})
	Must(t, err)
	o, err := setup.Outbox(setup.Settings{Database: r.DB.URL(), Outbox: cfg, AfterPublish: checkpoint.Mark, Slot: "walrelay", Publication: "walrelay"})
	Must(t, err)
	o.Database.Tracer = &r.tracer
	r.Outbox = o

	r.Conn, err = postgres.Connect(t.Context(), o.Database, 0)
	Must(t, err)
	t.Cleanup(func() { postgres.Close(r.Conn.PgConn()) })
	_, err = migrations.Up(t.Context(), r.DB.Connect(t), migrations.Options{Table: o.Table, Columns: cfg.Columns, Publication: "walrelay",
		Pending: cfg.Pending, Published: cfg.Published})
	Must(t, err)

	// A statement that waits for a lock of the test fails, instead of hanging.
	_, err = r.Conn.Exec(t.Context(), "SET lock_timeout = '1s'")
	Must(t, err)
	r.Inspect(t)
	return r
}

// Must ends the test if err is not nil.
func Must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Inspect reads Info again, as a new session does.
func (r *Rig) Inspect(t *testing.T) {
	t.Helper()
	info, err := tablecheck.Inspect(t.Context(), r.Conn, r.Outbox)
	Must(t, err)
	r.Info = info
}

// Exec runs statements, separated by semicolons, as the application.
func (r *Rig) Exec(t *testing.T, sql string) {
	t.Helper()
	if _, err := r.app.Exec(t.Context(), sql); err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
}

// List returns the values of a query's only column, separated by spaces.
func (r *Rig) List(t *testing.T, query string) (list string) {
	t.Helper()
	sql := fmt.Sprintf("SELECT coalesce(string_agg(value::text, ' '), '') FROM (%s) q (value)", query)
	if err := r.app.QueryRow(t.Context(), sql, pgx.QueryExecModeExec).Scan(&list); err != nil {
		t.Fatalf("%s: %v", query, err)
	}
	return list
}

// Expect compares the result of List.
func (r *Rig) Expect(t *testing.T, query, want string) {
	t.Helper()
	if got := r.List(t, query); got != want {
		t.Errorf("%s returns %q, want %q", query, got, want)
	}
}

// Lock locks the rows of a table that meet a condition. Exec and List are part of that transaction until unlock is called.
func (r *Rig) Lock(t *testing.T, table, condition string) (unlock func()) {
	t.Helper()
	r.Exec(t, fmt.Sprintf("BEGIN; SELECT FROM %s WHERE %s FOR UPDATE", table, condition))
	return func() { r.Exec(t, "COMMIT") }
}

// Before calls f just before the relay next sends the statement with this tag through pgx.
func (r *Rig) Before(tag string, f func()) { r.tracer = tracer{tag: tag, before: f} }

// ExpectGuardOf is ExpectGuard for a statement that follows other guarded ones. It renames the outbox just before that statement.
func (r *Rig) ExpectGuardOf(t *testing.T, tag string, run func(*table.Outbox) error) {
	t.Helper()
	o := *r.Outbox
	o.OID = r.Info.TableOID
	r.Before(tag, func() {
		r.Exec(t, "ALTER TABLE outbox RENAME TO former; CREATE TABLE outbox AS TABLE former")
	})
	ExpectGuard(t, tag, run(&o))
	r.Exec(t, "DROP TABLE outbox; ALTER TABLE former RENAME TO outbox")
}

// Replaced returns the outbox of a relay whose table's name has since become that of another table.
func (r *Rig) Replaced() *table.Outbox {
	o := *r.Outbox
	o.OID = r.Info.TableOID + 1
	return &o
}

// ExpectGuard fails the test unless err comes from the condition of table.Outbox.GuardSQL.
func ExpectGuard(t *testing.T, what string, err error) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), "was dropped or renamed") {
		t.Errorf("%s: got the error %v for another table of the same name, want a refusal", what, err)
	}
}
