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

// SnapshotStore keeps the name of the slot that was created for the initial snapshot in snapshotRow. Each higher row holds
// an array of the snapshot's unpublished row ids. Unlike a cursor, this list survives a crash, holds back no vacuum, and is
// unaffected by later inserts and updates.
type SnapshotStore struct{ store }

// SnapshotOf returns the SnapshotStore of an outbox.
func SnapshotOf(o *table.Outbox) SnapshotStore { return SnapshotStore{store{o}} }

// Request records that the relay is about to create a slot for an initial snapshot. After a
// crash, the relay would otherwise assume that it inherited the slot from a reader, such as
// Debezium, that has already published the existing rows.
func (st SnapshotStore) Request(ctx context.Context, conn *pgx.Conn, info table.Info, slot string) error {
	_, err := st.writeRow(ctx, conn, info, snapshotRow, slot, 0)
	return err
}

// Requested reports whether Request was called for the slot.
func (st SnapshotStore) Requested(ctx context.Context, conn *pgx.Conn, slot string) (requested bool, err error) {
	err = postgres.Prepared(ctx, conn,
		fmt.Sprintf("/* walrelay:snapshot-requested */ SELECT EXISTS (SELECT FROM %s WHERE outbox = $1 AND shard = %d AND snapshot = $2)",
			st.SQLName(), snapshotRow), st.Name(), slot).Scan(&requested)
	if err != nil {
		return false, fmt.Errorf("read the snapshot request from %s: %w", st.SQLName(), err)
	}
	return requested, nil
}

// Take stores the ids of the pending rows. In the same transaction it stores its MVCC
// snapshot, so that the stream skips those rows. It sorts the whole table, so it has no timeout.
// After an error, close the connection.
func (st SnapshotStore) Take(ctx context.Context, lockHolder *pgconn.PgConn, info table.Info) (State, error) {
	defer postgres.Reserve(lockHolder)()

	id := "l." + postgres.Ident(st.outbox.Columns.ID)
	name := postgres.Literal(st.Name())
	pending := fmt.Sprintf("FROM %s l WHERE %s", st.outbox.Table.SQL(), st.outbox.PendingSQL(info))
	list := searchpath.WriteSQL(fmt.Sprintf(`INSERT INTO %[1]s (outbox, shard, table_oid, system_id, snapshot)
SELECT %[2]s, %[3]d + 1 + chunk, %[4]d, (SELECT system_identifier FROM pg_control_system()), array_agg(id)::text
FROM (SELECT %[5]s AS id, (row_number() OVER (ORDER BY %[6]s) - 1) / %[7]d AS chunk %[8]s) r GROUP BY chunk`,
		st.SQLName(), name, snapshotRow, info.TableOID, id, strings.Join(info.Model.Order, ", "), chunkRows, pending))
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
			Reason: fmt.Sprintf("cannot take the initial snapshot: column %q of %s has NULL or duplicate values", st.outbox.Columns.ID, st.outbox.Table),
			Remedy: "set OUTBOX_COLUMN_ID to a unique column, or set RELAY_EXISTING_ROWS=skip",
		}
	}

	s := State{Phase: Streaming, Snapshot: string(row[0])}
	err = s.Until.Scan(string(row[1]))
	if err != nil {
		return State{}, fmt.Errorf("store the initial snapshot: %w", err)
	}

	if err := lockHolder.Exec(ctx, searchpath.WriteSQL(PhaseOf(st.outbox).writeSQL(info, s))+"; COMMIT").Close(); err != nil {
		return State{}, fmt.Errorf("store the initial snapshot: %w", err)
	}

	return s, nil
}

// Cancel removes all remaining ids of the initial snapshot. It does not rewrite the chunks that are already empty.
func (st SnapshotStore) Cancel(ctx context.Context, conn *pgx.Conn) error {
	_, err := postgres.Write(ctx, conn,
		fmt.Sprintf("/* walrelay:snapshot-cancel */ UPDATE %s SET snapshot = NULL WHERE outbox = $1 AND shard > %d AND snapshot IS NOT NULL",
			st.SQLName(), snapshotRow)+st.outbox.GuardSQL("AND"), st.Name())
	if err != nil {
		return fmt.Errorf("cancel the initial snapshot: %w", err)
	}
	return nil
}

// SnapshotChunk is a part of the initial snapshot. Chunks are published one at a time, in order.
type SnapshotChunk struct {
	IDs string // the unpublished row ids when the chunk was read, as an array literal

	store  store
	shard  int32
	idType string
}

// NextChunk returns the first unfinished chunk, or nil.
func (st SnapshotStore) NextChunk(ctx context.Context, conn *pgx.Conn, info table.Info) (*SnapshotChunk, error) {
	c := &SnapshotChunk{store: st.store, idType: info.Model.IDArrayType()}
	err := postgres.Prepared(ctx, conn,
		fmt.Sprintf("/* walrelay:snapshot-chunk */ SELECT shard, snapshot FROM %s WHERE outbox = $1 AND shard > %d AND snapshot IS NOT NULL ORDER BY shard LIMIT 1",
			st.SQLName(), snapshotRow), st.Name()).Scan(&c.shard, &c.IDs)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("read the initial snapshot from %s: %w", st.SQLName(), err)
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
		info.Model.Keys.Unnest("$3", "$4"), c.store.outbox.Table.SQL(), info.Model.Keys.JoinSQL("l"))
	return c.update(ctx, conn, fmt.Sprintf("(SELECT array_agg(id)::text FROM (SELECT unnest(snapshot::%s) EXCEPT %s) r (id))", c.idType, same), ids, secondaries)
}

// Clear removes all remaining ids. The row stays, because the relay's role may lack DELETE.
func (c *SnapshotChunk) Clear(ctx context.Context, conn *pgx.Conn) error {
	return c.update(ctx, conn, "NULL")
}

func (c *SnapshotChunk) update(ctx context.Context, conn *pgx.Conn, value string, args ...any) error {
	_, err := postgres.Write(ctx, conn,
		fmt.Sprintf("/* walrelay:snapshot-progress */ UPDATE %s SET snapshot = %s WHERE outbox = $1 AND shard = $2", c.store.SQLName(), value)+
			c.store.outbox.GuardSQL("AND"), append([]any{c.store.Name(), c.shard}, args...)...)
	if err != nil {
		return fmt.Errorf("store the progress of the initial snapshot: %w", err)
	}
	return nil
}

// SnapshotList replaces the list of an initial snapshot with chosen rows. It holds one chunk in
// memory. All calls belong in one transaction, on the connection that holds the advisory lock.
type SnapshotList struct {
	store  store
	conn   *pgx.Conn
	info   table.Info
	chunks int32
}

// NewList empties the stored list.
func (st SnapshotStore) NewList(ctx context.Context, conn *pgx.Conn, info table.Info) (*SnapshotList, error) {
	return &SnapshotList{store: st.store, conn: conn, info: info}, st.Cancel(ctx, conn)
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
	st := l.store
	l.chunks++
	_, err := st.change(ctx, l.conn, "write the list of rows to", fmt.Sprintf(`/* walrelay:snapshot-add */
INSERT INTO %s (outbox, shard, table_oid, system_id, snapshot) SELECT $1, $2, $3::oid, system_identifier, $4::text[]::text FROM pg_control_system()
ON CONFLICT (outbox, shard) DO UPDATE SET table_oid = excluded.table_oid, system_id = excluded.system_id, snapshot = excluded.snapshot, updated_at = now()`,
		st.SQLName()), st.Name(), int32(snapshotRow)+l.chunks, l.info.TableOID, ids)
	return err
}

// Sort brings the list into polling order, and returns its length. Rows that were deleted meanwhile drop out.
// It can sort the whole table, so it has no timeout.
func (l *SnapshotList) Sort(ctx context.Context) (rows int64, err error) {
	st := l.store
	model := l.info.Model
	id := "l." + postgres.Ident(st.outbox.Columns.ID)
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
		st.SQLName(), listed, id, strings.Join(model.Order, ", "), chunkRows, st.outbox.Table.SQL(), model.IDArrayType(),
		model.Keys.ID.Operators.Equal(id, "w.id"), snapshotRow)

	var distinct int64
	_, err = l.conn.Exec(ctx, "SET LOCAL statement_timeout = 0")
	if err != nil {
		return 0, fmt.Errorf("sort the list of rows in %s: %w", st.SQLName(), err)
	}

	if err := l.conn.QueryRow(ctx, searchpath.WithUserPath(sql), st.Name(), l.info.TableOID).Scan(&rows, &distinct); err != nil {
		return 0, fmt.Errorf("sort the list of rows in %s: %w", st.SQLName(), err)
	}

	if distinct != rows {
		return 0, &postgres.FatalError{
			Reason: fmt.Sprintf("cannot list the rows to publish: column %q of %s has duplicate values", st.outbox.Columns.ID, st.outbox.Table),
			Remedy: "set OUTBOX_COLUMN_ID to a unique column",
		}
	}

	return rows, searchpath.Repin(ctx, l.conn.PgConn())
}
