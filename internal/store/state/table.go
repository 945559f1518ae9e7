// Package state owns walrelay_state: the phase of the switch from polling to streaming, the
// progress of the stream, pauses, the slot record and the last WAL gap.
package state

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/table"
)

// Table accesses the rows of one outbox in walrelay_state.
type Table struct{ outbox *table.Outbox }

// For returns the state table of an outbox. The table need not exist.
func For(o *table.Outbox) Table { return Table{o} }

// SQLName returns the quoted name of walrelay_state in the schema of the outbox.
func (t Table) SQLName() string {
	return pgx.Identifier{t.outbox.Table.Schema, table.StateTableName}.Sanitize()
}

// Exists reports whether walrelay_state exists. It requires no privilege on the table or its
// schema.
func (t Table) Exists(ctx context.Context, conn *pgx.Conn) (exists bool, err error) {
	err = conn.QueryRow(ctx,
		"SELECT EXISTS (SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = $1 AND c.relname = 'walrelay_state')",
		t.outbox.Table.Schema).Scan(&exists)
	return exists, err
}

// HadLeader reports whether a relay has published the outbox. It is false if the state is unreadable.
func (t Table) HadLeader(ctx context.Context, conn *pgx.Conn, v table.Info) bool {
	s, _, err := t.ReadState(ctx, conn, v)
	return err == nil && s.Phase != Unknown
}

// HadRelay is HadLeader for all shards of the table. Only a relay or walrelay reshard splits a table.
func HadRelay(ctx context.Context, conn *pgx.Conn, o *table.Outbox, v table.Info) bool {
	s, why, err := For(o).ReadState(ctx, conn, v)
	if err != nil || why != "" || s.Phase != Unknown {
		return s.Phase != Unknown
	}
	l, err := For(o).ReadSharding(ctx, conn, v)
	return err == nil && l.Count > 1
}

// ResetSQL returns the statement with which an operator makes the next start a first start.
func (t Table) ResetSQL() string {
	return fmt.Sprintf("DELETE FROM %s WHERE outbox = %s", t.SQLName(), postgres.Literal(t.Name()))
}

// RequiredColumn distinguishes a usable state table from one of an older migration.
const RequiredColumn = "pause_asked"
