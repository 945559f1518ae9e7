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

func (w *fleet) newName() string {
	w.names++
	return fmt.Sprint("t_", w.names)
}

// anyName returns a name that another tenant has had, if there is one, or else a new name.
func (w *fleet) anyName() string {
	if len(w.freed) == 0 {
		return w.newName()
	}
	schema := w.freed[len(w.freed)-1]
	w.freed = w.freed[:len(w.freed)-1]
	return schema
}

// tenants returns the existing tenants, oldest first. It is safe for concurrent use.
func (w *fleet) tenants() []*tenant {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.mu.tenants)
}

// events returns the events committed so far, in commit order per key.
func (w *fleet) events() []tenantEvent {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.mu.events)
}

// createTenants migrates new schemas. Writers use them at once, before a relay has discovered them.
func (w *fleet) createTenants(schemas ...string) {
	w.f.DB.Exec(w.t, "CREATE SCHEMA "+strings.Join(schemas, "; CREATE SCHEMA "))
	if code := fixture.Command(w.t, append(w.f.Environ(), w.settings...), "migrate", "up").Code(w.t); code != 0 {
		w.t.Fatalf("migrate up: exit code %d", code)
	}

	w.f.Grant(w.t, w.settings...)
	for _, schema := range schemas {
		tn := &tenant{id: w.f.DB.Text(w.t, "SELECT '"+schema+".outbox'::regclass::oid")}
		tn.mu.names = []string{schema}
		w.mu.Lock()
		w.mu.tenants = append(w.mu.tenants, tn)
		w.mu.Unlock()
	}
}

// dropTenant drops a schema without waiting for its backlog, and returns its name.
func (w *fleet) dropTenant(tn *tenant) string {
	tn.mu.Lock()
	defer tn.mu.Unlock()
	schema := tn.schemaLocked()
	w.changeSchema(func(ctx context.Context, tx pgx.Tx) (err error) {
		rows, _ := tx.Query(ctx, "SELECT event_id FROM "+schema+".outbox WHERE published_at IS NULL") // CollectRows returns the error
		tn.mu.pending, err = pgx.CollectRows(rows, pgx.RowTo[outbox.EventID])
		if err == nil {
			_, err = tx.Exec(ctx, "DROP SCHEMA "+schema+" CASCADE")
		}
		return err
	})

	tn.mu.dropped = true
	w.freed = append(w.freed, schema)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.tenants = slices.DeleteFunc(w.mu.tenants, func(other *tenant) bool { return other == tn })
	return schema
}

// renameSQL renames a tenant's schema. Without the ALTER TABLE, PostgreSQL 14 and 15 would stream
// later rows under the old name.
func renameSQL(from, to string) string {
	return "ALTER SCHEMA " + from + " RENAME TO " + to + "; ALTER TABLE " + to + ".outbox ALTER id SET STATISTICS -1;"
}

func (w *fleet) renameTenant(tn *tenant) (from, to string) {
	tn.mu.Lock()
	defer tn.mu.Unlock()
	from, to = tn.schemaLocked(), w.anyName()
	w.execSchemaChange(renameSQL(from, to))
	tn.mu.names = append(tn.mu.names, to)
	w.freed = append(w.freed, from)
	return from, to
}

func (w *fleet) swapTenants(a, b *tenant) (nameA, nameB string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	b.mu.Lock()
	defer b.mu.Unlock()

	nameA = a.schemaLocked()
	nameB = b.schemaLocked()
	w.execSchemaChange(renameSQL(nameA, "swapping") + renameSQL(nameB, nameA) + renameSQL("swapping", nameB))
	a.mu.names = append(a.mu.names, nameB)
	b.mu.names = append(b.mu.names, nameA)
	return nameA, nameB
}

func (w *fleet) execSchemaChange(sql string) {
	w.changeSchema(func(ctx context.Context, tx pgx.Tx) error {
		_, err := tx.Exec(ctx, sql)
		return err
	})
}

// changeSchema runs a transaction until it commits, because it can deadlock with any statement that
// uses two of a tenant's tables.
func (w *fleet) changeSchema(change func(context.Context, pgx.Tx) error) {
	ctx := fixture.Within(w.t, recoverLimit)
	conn := w.f.DB.Connect(w.t)
	defer conn.Close(ctx)

	err := until(ctx, "the schema is changed", func() (bool, string) {
		err := pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error { return change(ctx, tx) })
		return err == nil, fmt.Sprint(err)
	})
	if err != nil {
		w.t.Fatal(err)
	}
}

// write commits transactions for random tenants until ctx ends. No fault affects its connection.
func (w *fleet) write(ctx context.Context, conn *pgx.Conn, number int) error {
	r := rand.New(rand.NewPCG(*seed, uint64(1000+number)))
	for ctx.Err() == nil {
		all := w.tenants()
		tn := all[r.IntN(len(all))]
		if err := w.commit(context.WithoutCancel(ctx), conn, tn, fmt.Sprintf("%s-w%d-k%d", tn.id, number, r.IntN(keys)), size(r)); err != nil {
			return err
		}
		time.Sleep(time.Duration(5+r.IntN(30)) * time.Millisecond)
	}
	return nil
}

// commit inserts n events with one key, unless the tenant was dropped. It is safe for concurrent use.
func (w *fleet) commit(ctx context.Context, conn *pgx.Conn, tn *tenant, key string, n int) error {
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

	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.events = append(w.mu.events, events...)
	return nil
}
