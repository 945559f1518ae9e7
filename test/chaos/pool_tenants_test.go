package chaos

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// tenant is one outbox table, whatever its name.
type tenant struct {
	id string // unlike a name, never reused

	// mu is held for reading during a write, and for writing during a rename or a drop.
	mu struct {
		sync.RWMutex
		names   []string // of its schema, oldest first
		dropped bool
		pending []outbox.EventID // when it was dropped; these events may be lost
	}
}

// schemaLocked returns the tenant's current name.
func (tn *tenant) schemaLocked() string { return tn.mu.names[len(tn.mu.names)-1] }

// tenantEvent is a committed row. It may be published under the tenant's names from firstName on.
type tenantEvent struct {
	oracle.Committed
	tenant    *tenant
	firstName int
}

func (f *fleet) newName() string {
	f.names++
	return fmt.Sprint("t_", f.names)
}

// anyName returns a name that another tenant has had, if there is one, or else a new name.
func (f *fleet) anyName() string {
	if len(f.freed) == 0 {
		return f.newName()
	}
	schema := f.freed[len(f.freed)-1]
	f.freed = f.freed[:len(f.freed)-1]
	return schema
}

// tenants returns the existing tenants, oldest first. It is safe for concurrent use.
func (f *fleet) tenants() []*tenant {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.mu.tenants)
}

// events returns the events committed so far, in commit order per key.
func (f *fleet) events() []tenantEvent {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.mu.events)
}

// createTenants migrates new schemas. Writers use them at once, before a relay has discovered them.
func (f *fleet) createTenants(schemas ...string) {
	f.f.DB.Exec(f.t, "CREATE SCHEMA "+strings.Join(schemas, "; CREATE SCHEMA "))
	if code := fixture.Command(f.t, append(f.f.Environ(), f.settings...), "migrate", "up").Code(f.t); code != 0 {
		f.t.Fatalf("migrate up: exit code %d", code)
	}

	f.f.Grant(f.t, f.settings...)
	for _, schema := range schemas {
		tn := &tenant{id: f.f.DB.Text(f.t, "SELECT '"+schema+".outbox'::regclass::oid")}
		tn.mu.names = []string{schema}
		f.mu.Lock()
		f.mu.tenants = append(f.mu.tenants, tn)
		f.mu.Unlock()
	}
}

// dropTenant drops a schema without waiting for its backlog, and returns its name.
func (f *fleet) dropTenant(tn *tenant) string {
	tn.mu.Lock()
	defer tn.mu.Unlock()
	schema := tn.schemaLocked()
	f.changeSchema(func(ctx context.Context, tx pgx.Tx) (err error) {
		rows, _ := tx.Query(ctx, "SELECT event_id FROM "+schema+".outbox WHERE published_at IS NULL") // CollectRows returns the error
		tn.mu.pending, err = pgx.CollectRows(rows, pgx.RowTo[outbox.EventID])
		if err == nil {
			_, err = tx.Exec(ctx, "DROP SCHEMA "+schema+" CASCADE")
		}
		return err
	})

	tn.mu.dropped = true
	f.freed = append(f.freed, schema)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.tenants = slices.DeleteFunc(f.mu.tenants, func(other *tenant) bool { return other == tn })
	return schema
}

// renameSQL renames a tenant's schema. Without the ALTER TABLE, PostgreSQL 14 and 15 would stream
// later rows under the old name.
func renameSQL(from, to string) string {
	return "ALTER SCHEMA " + from + " RENAME TO " + to + "; ALTER TABLE " + to + ".outbox ALTER id SET STATISTICS -1;"
}

func (f *fleet) renameTenant(tn *tenant) (from, to string) {
	tn.mu.Lock()
	defer tn.mu.Unlock()
	from, to = tn.schemaLocked(), f.anyName()
	f.execSchemaChange(renameSQL(from, to))
	tn.mu.names = append(tn.mu.names, to)
	f.freed = append(f.freed, from)
	return from, to
}

func (f *fleet) swapTenants(a, b *tenant) (nameA, nameB string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	b.mu.Lock()
	defer b.mu.Unlock()

	nameA = a.schemaLocked()
	nameB = b.schemaLocked()
	f.execSchemaChange(renameSQL(nameA, "swapping") + renameSQL(nameB, nameA) + renameSQL("swapping", nameB))
	a.mu.names = append(a.mu.names, nameB)
	b.mu.names = append(b.mu.names, nameA)
	return nameA, nameB
}

func (f *fleet) execSchemaChange(sql string) {
	f.changeSchema(func(ctx context.Context, tx pgx.Tx) error {
		_, err := tx.Exec(ctx, sql)
		return err
	})
}

// changeSchema runs a transaction until it commits, because it can deadlock with any statement that
// uses two of a tenant's tables.
func (f *fleet) changeSchema(change func(context.Context, pgx.Tx) error) {
	ctx := fixture.Within(f.t, recoverLimit)
	conn := f.f.DB.Connect(f.t)
	defer conn.Close(ctx)

	err := until(ctx, "the schema is changed", func() (bool, string) {
		err := pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error { return change(ctx, tx) })
		return err == nil, fmt.Sprint(err)
	})
	if err != nil {
		f.t.Fatal(err)
	}
}

// write commits transactions for random tenants until ctx ends. No fault affects its connection.
func (f *fleet) write(ctx context.Context, conn *pgx.Conn, number int) error {
	r := rand.New(rand.NewPCG(*seed, uint64(1000+number)))
	for ctx.Err() == nil {
		all := f.tenants()
		tn := all[r.IntN(len(all))]
		if err := f.commit(context.WithoutCancel(ctx), conn, tn, fmt.Sprintf("%s-w%d-k%d", tn.id, number, r.IntN(keys)), size(r)); err != nil {
			return err
		}
		time.Sleep(time.Duration(5+r.IntN(30)) * time.Millisecond)
	}
	return nil
}

// commit inserts n events with one key, unless the tenant was dropped. It is safe for concurrent use.
func (f *fleet) commit(ctx context.Context, conn *pgx.Conn, tn *tenant, key string, n int) error {
	tn.mu.RLock()
	defer tn.mu.RUnlock()
	if tn.mu.dropped {
		return nil
	}

	events := make([]tenantEvent, n)
	ids := make([]string, n)
	for i := range events {
		events[i] = tenantEvent{oracle.Committed{EventID: oracle.NewID(), Key: key}, tn, len(tn.mu.names) - 1}
		ids[i] = events[i].EventID.String()
	}

	// A prepared statement could still refer to the table that had this name before a swap.
	_, err := conn.Exec(ctx, "INSERT INTO "+tn.schemaLocked()+`.outbox (event_id, aggregate_type, aggregate_id, event_type, payload)
		SELECT id, 'Order', $2, 'Created', '{}' FROM unnest($1::uuid[]) WITH ORDINALITY AS e (id, n) ORDER BY n`, pgx.QueryExecModeExec, ids, key)
	if err != nil {
		return err
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.events = append(f.mu.events, events...)
	return nil
}
