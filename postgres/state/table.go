package state

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/catalog"
	"walrelay/postgres/table"
)

// RequiredColumn distinguishes a usable state table from one of an older migration.
const RequiredColumn = "pause_asked"

// SkipAdvice accompanies the advice to create walrelay_state if RELAY_EXISTING_ROWS is skip.
const SkipAdvice = "if the table was dropped, first set RELAY_EXISTING_ROWS=publish, because skip would apply again and discard the pending events"

// Table is walrelay_state itself, as one outbox sees it.
type Table struct{ store }

// For returns the state table of an outbox. The table need not exist.
func For(o *table.Outbox) Table { return Table{store{o}} }

// Exists reports whether walrelay_state exists. It requires no privilege on the table or its
// schema.
func (t Table) Exists(ctx context.Context, conn *pgx.Conn) (exists bool, err error) {
	err = conn.QueryRow(ctx,
		"SELECT EXISTS (SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = $1 AND c.relname = 'walrelay_state')",
		t.outbox.Table.Schema).Scan(&exists)
	return exists, err
}

// CheckAccess reports whether walrelay_state exists. If this role cannot use it, why gives the reason
// and the fix.
func (t Table) CheckAccess(ctx context.Context, conn *pgx.Conn) (exists bool, why string, err error) {
	return t.QueueCheckAccess(ctx, postgres.NewBatch(conn))()
}

// QueueCheckAccess is CheckAccess in a batch.
func (t Table) QueueCheckAccess(ctx context.Context, b *postgres.Batch) func() (bool, string, error) {
	rows := b.Query(ctx, `/* walrelay:state-table */
SELECT t.oid IS NOT NULL, coalesce(has_table_privilege(t.oid, 'SELECT') `+
		`AND has_table_privilege(t.oid, 'INSERT') AND has_table_privilege(t.oid, 'UPDATE'), false)
FROM (SELECT to_regclass($1)::oid AS oid) t`, t.SQLName())
	return func() (exists bool, why string, err error) {
		var allowed bool
		err = rows.Scan(&exists, &allowed)
		switch {
		case err != nil:
			return false, "", fmt.Errorf("look up %s: %w", t.SQLName(), err)
		case !exists:
			return false, fmt.Sprintf("table %s.%s does not exist: run %s", t.outbox.Table.Schema, table.StateTableName, t.outbox.Command("migrate up")), nil
		case !allowed:
			return true, fmt.Sprintf("role %q lacks privileges on the state table: ", t.outbox.Database.User) +
				postgres.ShowSQL("GRANT SELECT, INSERT, UPDATE ON %s TO %s", t.SQLName(), pgx.Identifier{t.outbox.Database.User}.Sanitize()), nil
		}
		return true, "", nil
	}
}

// Shape returns the properties that walrelay_state must keep.
func (t Table) Shape() catalog.Shape {
	return catalog.Shape{
		Table: t.SQLName(), Key: []string{"outbox", "shard"},
		Defaults: map[string]string{"shard": "0", "phase": "''", "paused_topics": "'{}'", "pause_asked": "false", "updated_at": "now()"},
	}
}

// ResetSQL returns the statement with which an operator makes the next start a first start.
func (t Table) ResetSQL() string {
	return fmt.Sprintf("DELETE FROM %s WHERE outbox = %s", t.SQLName(), postgres.Literal(t.Name()))
}

// OwnTables reports which of the relay's tables exist. It also reports whether the slot and the publication do,
// because those show that walrelay was installed before, even if its tables are gone.
type OwnTables struct {
	Database           uint32 // the OID of the database, which a restore under the same name changes
	State, DeadLetters uint32 // OIDs; 0 if the table does not exist
	Slot, Publication  bool
	Subscriber         bool // the database subscribes to some table; see ReadSubscription
}

// ReadOwnTables queries the catalog. It takes no lock on a table, and avoids pg_database, which some hosts hide.
func (t Table) ReadOwnTables(ctx context.Context, conn *pgx.Conn) (found OwnTables, err error) {
	return t.QueueOwnTables(ctx, postgres.NewBatch(conn))()
}

// QueueOwnTables is ReadOwnTables in a batch.
func (t Table) QueueOwnTables(ctx context.Context, b *postgres.Batch) func() (OwnTables, error) {
	rows := b.Query(ctx, `/* walrelay:own-tables */
SELECT coalesce(to_regclass($1)::oid, 0), coalesce(to_regclass($2)::oid, 0),
       EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $3 AND database = current_database()),
       EXISTS (SELECT FROM pg_publication WHERE pubname = $4), EXISTS (SELECT FROM pg_subscription_rel),
       (pg_get_object_address('database', ARRAY[current_database()::text], '{}')).objid`,
		t.SQLName(), t.outbox.Table.DeadLetters().SQL(), t.outbox.Names.Slot(), t.outbox.Names.Publication())
	return func() (found OwnTables, err error) {
		err = rows.Scan(&found.State, &found.DeadLetters, &found.Slot, &found.Publication, &found.Subscriber, &found.Database)
		if err != nil {
			return found, fmt.Errorf("look up the relay's tables: %w", err)
		}
		return found, nil
	}
}
