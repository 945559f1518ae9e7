package state

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/searchpath"
	"walrelay/postgres/table"
)

// SnapshotList replaces the list of an initial snapshot with chosen rows. It holds one chunk in
// memory. All calls belong in one transaction, on the connection that holds the advisory lock.
type SnapshotList struct {
	table  Table
	conn   *pgx.Conn
	info   table.Info
	chunks int32
}

// NewSnapshotList empties the stored list.
func (t Table) NewSnapshotList(ctx context.Context, conn *pgx.Conn, info table.Info) (*SnapshotList, error) {
	return &SnapshotList{table: t, conn: conn, info: info}, t.CancelSnapshot(ctx, conn)
}

// Add appends the rows whose ids each yields, in any order.
func (l *SnapshotList) Add(ctx context.Context, each func(yield func(id string) error) error) error {
	ids := make([]string, 0, chunkRows)
	err := each(func(id string) (err error) {
		ids = append(ids, id)
		if len(ids) == chunkRows {
			err = l.addChunk(ctx, ids)
			ids = ids[:0]
		}
		return err
	})
	if err != nil {
		return err
	}
	if len(ids) == 0 {
		return nil
	}
	return l.addChunk(ctx, ids)
}

func (l *SnapshotList) addChunk(ctx context.Context, ids []string) error {
	t := l.table
	l.chunks++
	_, err := postgres.Write(ctx, l.conn, fmt.Sprintf(`/* walrelay:snapshot-add */
INSERT INTO %s (outbox, shard, table_oid, system_id, snapshot) SELECT $1, $2, $3::oid, system_identifier, $4::text[]::text FROM pg_control_system()
ON CONFLICT (outbox, shard) DO UPDATE SET table_oid = excluded.table_oid, system_id = excluded.system_id, snapshot = excluded.snapshot, updated_at = now()`,
		t.SQLName()), t.Name(), int32(snapshotRow)+l.chunks, l.info.TableOID, ids)
	if err != nil {
		return fmt.Errorf("write the list of rows to %s: %w", t.SQLName(), err)
	}
	return nil
}

// Sort brings the list into polling order, and returns its length. Rows that were deleted meanwhile drop out.
// It can sort the whole table, so it has no timeout.
func (l *SnapshotList) Sort(ctx context.Context) (rows int64, err error) {
	t := l.table
	model := l.info.Model
	id := "l." + postgres.Ident(t.outbox.Columns.ID)
	listed := fmt.Sprintf("outbox = $1 AND shard > %d AND snapshot IS NOT NULL", snapshotRow)
	sql := fmt.Sprintf(`/* walrelay:snapshot-sort */
WITH found AS MATERIALIZED (
  SELECT %[3]s AS id, (row_number() OVER (ORDER BY %[4]s) - 1) / %[5]d AS chunk
  FROM %[6]s l JOIN (SELECT unnest(snapshot::%[7]s) FROM %[1]s WHERE %[2]s) w (id) ON %[8]s),
written AS (
  INSERT INTO %[1]s (outbox, shard, table_oid, system_id, snapshot)
  SELECT $1, %[9]d + 1 + chunk, $2::oid, (SELECT system_identifier FROM pg_control_system()), array_agg(id)::text FROM found GROUP BY chunk
  ON CONFLICT (outbox, shard) DO UPDATE SET snapshot = excluded.snapshot),
cleared AS (UPDATE %[1]s SET snapshot = NULL WHERE %[2]s AND shard > %[9]d + 1 + (SELECT coalesce(max(chunk), -1) FROM found))
SELECT count(*), count(DISTINCT id) FROM found`,
		t.SQLName(), listed, id, strings.Join(model.Order, ", "), chunkRows, t.outbox.Table.SQL(), model.IDArrayType(),
		model.Keys.ID.Operators.Equal(id, "w.id"), snapshotRow)

	var distinct int64
	_, err = l.conn.Exec(ctx, "SET LOCAL statement_timeout = 0")
	if err != nil {
		return 0, fmt.Errorf("sort the list of rows in %s: %w", t.SQLName(), err)
	}

	if err := l.conn.QueryRow(ctx, searchpath.WithUserPath(sql), t.Name(), l.info.TableOID).Scan(&rows, &distinct); err != nil {
		return 0, fmt.Errorf("sort the list of rows in %s: %w", t.SQLName(), err)
	}

	if distinct != rows {
		return 0, &postgres.FatalError{
			Reason: fmt.Sprintf("cannot list the rows to publish: column %q of %s has duplicate values", t.outbox.Columns.ID, t.outbox.Table),
			Remedy: "set OUTBOX_COLUMN_ID to a unique column",
		}
	}

	return rows, searchpath.Repin(ctx, l.conn.PgConn())
}
