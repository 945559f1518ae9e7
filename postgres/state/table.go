// Package state owns walrelay_state: the phase of the switch from polling to streaming, the
// progress of the stream, pauses, the slot record and the last WAL gap. Users may not rely on this package.
package state

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/table"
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
func (t Table) HadLeader(ctx context.Context, conn *pgx.Conn, info table.Info) bool {
	s, _, err := t.ReadState(ctx, conn, info)
	return err == nil && s.Phase != Unknown
}

// History is whether a relay has published any shard of a table.
type History uint8

const (
	HistoryUnknown History = iota // walrelay_state is missing or unreadable, and a relay can run without it
	NeverPublished
	Published
)

// ReadHistory returns the History of the table. Only a relay or walrelay reshard splits a table.
func ReadHistory(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) History {
	s, why, err := For(o).ReadState(ctx, conn, info)
	if s.Phase != Unknown {
		return Published
	}
	if err != nil || why != "" {
		return HistoryUnknown
	}

	switch sharding, err := For(o).ReadSharding(ctx, conn, info); {
	case err != nil:
		return HistoryUnknown
	case sharding.Count > 1:
		return Published
	}

	return NeverPublished
}

// HadRelay is HadLeader for all shards of the table.
func HadRelay(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) bool {
	return ReadHistory(ctx, conn, o, info) == Published
}

// ResetSQL returns the statement with which an operator makes the next start a first start.
func (t Table) ResetSQL() string {
	return fmt.Sprintf("DELETE FROM %s WHERE outbox = %s", t.SQLName(), postgres.Literal(t.Name()))
}

// RequiredColumn distinguishes a usable state table from one of an older migration.
const RequiredColumn = "pause_asked"
