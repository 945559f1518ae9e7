package slot

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

// RowLock is a lock on a pending outbox row. The slot cannot advance past a row that is not settled.
type RowLock struct {
	RowID string

	// holder is nil if the row does not name it: the lock has several holders, was taken in a savepoint that is
	// released, or is on a whole table.
	holder *Writer

	outbox *table.Outbox
}

// NewRowLock returns a lock whose holder is unknown.
func NewRowLock(o *table.Outbox, id string) RowLock { return RowLock{RowID: id, outbox: o} }

// FindRowLock looks up the holder of the lock on a row. The result is usable even after an error.
func FindRowLock(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, id string) (RowLock, error) {
	lock := NewRowLock(o, id)

	// pg_locks also lists open savepoints. Every role can read it, and these columns of pg_stat_activity.
	sql := fmt.Sprintf(`/* walrelay:row-lock */ WITH locker AS (SELECT xmax AS xid FROM %s WHERE %s)
SELECT a.backend_xid::text, a.pid, coalesce(a.usename, '')::text, a.datname::text, coalesce(a.application_name, ''), a.xact_start, ''
FROM pg_locks l JOIN pg_stat_activity a USING (pid)
WHERE l.transactionid IN (SELECT xid FROM locker) AND l.granted AND l.mode = 'ExclusiveLock' AND a.backend_xid IS NOT NULL AND a.datname = current_database()
UNION ALL SELECT transaction::text, 0, owner::text, database::text, '', prepared, gid FROM pg_prepared_xacts WHERE transaction IN (SELECT xid FROM locker)`,
		o.Table.SQL(), info.Model.IDInSQL(postgres.Ident(o.Columns.ID), "$1::text[]::"+info.Model.IDArrayType()))

	holders, err := postgres.Collect(postgres.Prepared(ctx, conn, sql, []string{id}), scanWriter)
	if err != nil {
		return lock, fmt.Errorf("find the transaction that has locked row %s: %w", id, err)
	}
	if len(holders) > 0 {
		lock.holder = &holders[0]
	}

	return lock, nil
}

// HeldBy describes the holder.
func (l RowLock) HeldBy() string {
	if l.holder == nil {
		return "an unknown transaction"
	}
	return l.holder.String()
}

// Advice tells the operator how to end the lock, or how to find its holder.
func (l RowLock) Advice() string {
	if l.holder != nil {
		return l.holder.adviceText()
	}

	return "end the transaction; this query lists the candidates, oldest first:" + postgres.ShowSQL(
		"SELECT pid, usename, application_name, state, xact_start FROM pg_stat_activity WHERE datname = current_database() AND pid IN "+
			"(SELECT pid FROM pg_locks WHERE relation IN (to_regclass(%s), to_regclass(%s)) AND mode <> 'AccessShareLock') ORDER BY age(backend_xid) DESC NULLS LAST",
		postgres.ShowLiteral(l.outbox.Table.SQL()), postgres.ShowLiteral(l.outbox.Table.DeadLetters().SQL()))
}
