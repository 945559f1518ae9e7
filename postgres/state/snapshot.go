package state

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/searchpath"
	"walrelay/postgres/settle"
	"walrelay/postgres/table"
)

const chunkRows = 2000 // row ids per row of walrelay_state

// RequestSnapshot records that the relay is about to create a slot for an initial snapshot. After a
// crash, the relay would otherwise assume that it inherited the slot from a reader, such as
// Debezium, that has already published the existing rows.
func (t Table) RequestSnapshot(ctx context.Context, conn *pgx.Conn, info table.Info, slot string) error {
	_, err := t.writeRow(ctx, conn, info, snapshotRow, slot, 0)
	return err
}

// SnapshotRequested reports whether RequestSnapshot was called for the slot.
func (t Table) SnapshotRequested(ctx context.Context, conn *pgx.Conn, slot string) (requested bool, err error) {
	err = postgres.Prepared(ctx, conn,
		fmt.Sprintf("/* walrelay:snapshot-requested */ SELECT EXISTS (SELECT FROM %s WHERE outbox = $1 AND shard = %d AND snapshot = $2)",
			t.SQLName(), snapshotRow), t.Name(), slot).Scan(&requested)
	if err != nil {
		return false, fmt.Errorf("read the snapshot request from %s: %w", t.SQLName(), err)
	}
	return requested, nil
}

// TakeSnapshot stores the ids of the pending rows. In the same transaction it stores its MVCC
// snapshot, so that the stream skips those rows. It sorts the whole table, so it has no timeout.
// After an error, close the connection.
func (t Table) TakeSnapshot(ctx context.Context, lockHolder *pgconn.PgConn, info table.Info) (State, error) {
	defer postgres.Reserve(lockHolder)()

	id := "l." + postgres.Ident(t.outbox.Columns.ID)
	name := postgres.Literal(t.Name())
	pending := fmt.Sprintf("FROM %s l WHERE %s", t.outbox.Table.SQL(), t.outbox.PendingSQL(info))
	list := searchpath.WriteSQL(fmt.Sprintf(`INSERT INTO %[1]s (outbox, shard, table_oid, system_id, snapshot)
SELECT %[2]s, %[3]d + 1 + chunk, %[4]d, (SELECT system_identifier FROM pg_control_system()), array_agg(id)::text
FROM (SELECT %[5]s AS id, (row_number() OVER (ORDER BY %[6]s) - 1) / %[7]d AS chunk %[8]s) r GROUP BY chunk`,
		t.SQLName(), name, snapshotRow, info.TableOID, id, strings.Join(info.Model.Order, ", "), chunkRows, pending))
	results, err := lockHolder.Exec(ctx, fmt.Sprintf(`/* walrelay:snapshot-list */
BEGIN ISOLATION LEVEL REPEATABLE READ READ WRITE;
SET LOCAL statement_timeout = 0;
%s; %s;
SELECT pg_current_snapshot(), pg_current_wal_insert_lsn(), count(DISTINCT %s) = count(*) %s`, list, searchpath.RepinSQL, id, pending)).ReadAll()
	if err != nil {
		return State{}, fmt.Errorf("list the rows of the initial snapshot: %w", err)
	}

	row := results[len(results)-1].Rows[0]
	if string(row[2]) != "t" {
		return State{}, &postgres.FatalError{
			Reason: fmt.Sprintf("cannot take the initial snapshot: column %q of %s has NULL or duplicate values", t.outbox.Columns.ID, t.outbox.Table),
			Remedy: "set OUTBOX_COLUMN_ID to a unique column, or set RELAY_EXISTING_ROWS=skip",
		}
	}

	s := State{Phase: Streaming, Snapshot: string(row[0])}
	err = s.Until.Scan(string(row[1]))
	if err != nil {
		return State{}, fmt.Errorf("store the initial snapshot: %w", err)
	}

	if err := lockHolder.Exec(ctx, searchpath.WriteSQL(t.writeSQL(info, s))+"; COMMIT").Close(); err != nil {
		return State{}, fmt.Errorf("store the initial snapshot: %w", err)
	}

	return s, nil
}

// CancelSnapshot removes all remaining ids of the initial snapshot. It does not rewrite the chunks that are already empty.
func (t Table) CancelSnapshot(ctx context.Context, conn *pgx.Conn) error {
	_, err := postgres.Write(ctx, conn,
		fmt.Sprintf("/* walrelay:snapshot-cancel */ UPDATE %s SET snapshot = NULL WHERE outbox = $1 AND shard > %d AND snapshot IS NOT NULL",
			t.SQLName(), snapshotRow)+t.outbox.GuardSQL("AND"), t.Name())
	if err != nil {
		return fmt.Errorf("cancel the initial snapshot: %w", err)
	}
	return nil
}

// SnapshotChunk is a part of the initial snapshot. Chunks are published one at a time, in order.
type SnapshotChunk struct {
	IDs string // the unpublished row ids when the chunk was read, as an array literal

	table  Table
	shard  int32
	idType string
}

// NextSnapshotChunk returns the first unfinished chunk, or nil.
func (t Table) NextSnapshotChunk(ctx context.Context, conn *pgx.Conn, info table.Info) (*SnapshotChunk, error) {
	c := &SnapshotChunk{table: t, idType: info.Model.IDArrayType()}
	err := postgres.Prepared(ctx, conn,
		fmt.Sprintf("/* walrelay:snapshot-chunk */ SELECT shard, snapshot FROM %s WHERE outbox = $1 AND shard > %d AND snapshot IS NOT NULL ORDER BY shard LIMIT 1",
			t.SQLName(), snapshotRow), t.Name()).Scan(&c.shard, &c.IDs)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("read the initial snapshot from %s: %w", t.SQLName(), err)
	}
	return c, nil
}

// Remove records that the rows are published or dead-lettered. It ignores rows of other chunks.
func (c *SnapshotChunk) Remove(ctx context.Context, conn *pgx.Conn, rows []checkpoint.Pending) error {
	ids, _ := settle.KeyStrings(rows)
	return c.update(ctx, conn,
		fmt.Sprintf("(SELECT array_agg(id)::text FROM (SELECT unnest(snapshot::%[1]s) EXCEPT SELECT unnest($3::text[]::%[1]s)) r (id))", c.idType), ids)
}

// RemoveInherited is Remove for rows that an earlier session has published. It also compares their secondary
// keys, because a failover may have given their ids to other rows since.
func (c *SnapshotChunk) RemoveInherited(ctx context.Context, conn *pgx.Conn, info table.Info, rows []checkpoint.Pending) error {
	ids, secondaries := settle.KeyStrings(rows)
	same := fmt.Sprintf("SELECT w.id FROM %s w (id, event_id) JOIN %s l ON %s",
		info.Model.Keys.Unnest("$3", "$4"), c.table.outbox.Table.SQL(), info.Model.Keys.JoinSQL("l"))
	return c.update(ctx, conn, fmt.Sprintf("(SELECT array_agg(id)::text FROM (SELECT unnest(snapshot::%s) EXCEPT %s) r (id))", c.idType, same), ids, secondaries)
}

// Clear removes all remaining ids. The row stays, because the relay's role may lack DELETE.
func (c *SnapshotChunk) Clear(ctx context.Context, conn *pgx.Conn) error {
	return c.update(ctx, conn, "NULL")
}

func (c *SnapshotChunk) update(ctx context.Context, conn *pgx.Conn, value string, args ...any) error {
	_, err := postgres.Write(ctx, conn,
		fmt.Sprintf("/* walrelay:snapshot-progress */ UPDATE %s SET snapshot = %s WHERE outbox = $1 AND shard = $2", c.table.SQLName(), value)+
			c.table.outbox.GuardSQL("AND"), append([]any{c.table.Name(), c.shard}, args...)...)
	if err != nil {
		return fmt.Errorf("store the progress of the initial snapshot: %w", err)
	}
	return nil
}
