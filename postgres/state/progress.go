package state

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

// ReadProgress returns the progress of a stream, which is identified by its slot and publication
// names. The result is zero if the row belongs to another cluster, table or stream, or is past the
// end of the WAL.
func (t Table) ReadProgress(ctx context.Context, conn *pgx.Conn, info table.Info, stream string) (p *Progress, err error) {
	p = new(Progress)
	var text string
	err = postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:progress */
SELECT coalesce(s.snapshot, ''), coalesce(s.until_lsn, '0/0') FROM %s s
WHERE s.outbox = $1 AND s.shard = %d AND s.table_oid = $2 AND s.system_id = (SELECT system_identifier FROM pg_control_system()) AND s.until_lsn <= %s`,
		t.SQLName(), progressRow, postgres.InsertLSNSQL), t.Name(), info.TableOID).Scan(&text, &p.Settled.LSN)
	if errors.Is(err, pgx.ErrNoRows) {
		return new(Progress), nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the progress in %s: %w", t.SQLName(), err)
	}

	p.parse(text, stream)
	return p, nil
}

// ClaimProgress records this process as the leader at the start of a session. It returns false,
// without waiting, if the row is locked.
func (t Table) ClaimProgress(ctx context.Context, lockHolder *pgconn.PgConn, info table.Info, p Progress, stream string) (claimed bool, err error) {
	rows, err := postgres.WriteSimple(ctx, lockHolder, fmt.Sprintf(`/* walrelay:lead */
WITH locked AS MATERIALIZED (SELECT FROM %[1]s WHERE outbox = %[2]s AND shard = %[3]d%[7]s FOR UPDATE SKIP LOCKED)
INSERT INTO %[1]s AS s (outbox, shard, table_oid, system_id, snapshot, until_lsn)
SELECT %[2]s, %[3]d, %[4]d, system_identifier, %[5]s, %[6]s FROM pg_control_system()
WHERE EXISTS (SELECT FROM locked) OR NOT EXISTS (SELECT FROM %[1]s WHERE outbox = %[2]s AND shard = %[3]d)
ON CONFLICT (outbox, shard) DO UPDATE SET table_oid = excluded.table_oid, system_id = excluded.system_id,
  snapshot = excluded.snapshot, until_lsn = excluded.until_lsn, updated_at = now()`,
		t.SQLName(), postgres.Literal(t.Name()), progressRow, info.TableOID, postgres.Literal(p.text(stream)), postgres.Literal(p.Settled.LSN.String()),
		t.outbox.GuardSQL("AND")))
	if err != nil {
		return false, fmt.Errorf("write %s: %w", t.SQLName(), err)
	}
	return rows > 0, nil
}

// ProgressUnlocked reports whether ClaimProgress would find the row unlocked now.
func (t Table) ProgressUnlocked(ctx context.Context, conn *pgx.Conn) (bool, error) {
	tag, err := postgres.Exec(ctx, conn, fmt.Sprintf("/* walrelay:progress-unlocked */ SELECT FROM %s WHERE outbox = $1 AND shard = %d FOR UPDATE SKIP LOCKED",
		t.SQLName(), progressRow), t.Name())
	if postgres.IsLockTimeout(err) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("lock the progress in %s: %w", t.SQLName(), err)
	}
	return tag.RowsAffected() > 0, nil
}

// AdvanceProgress updates the progress. It returns false if the row is locked or another process
// has claimed it. If durable is set, the commit waits for the local WAL flush.
func (t Table) AdvanceProgress(ctx context.Context, conn *pgx.Conn, p Progress, stream string, durable bool) (advanced bool, err error) {
	commit := "off"
	if durable {
		commit = "local"
	}

	row := fmt.Sprintf("outbox = $1 AND shard = %d", progressRow)
	claimed := row + " AND starts_with(snapshot, $2)"
	update := func(where string) string {
		return fmt.Sprintf(`
UPDATE %s SET snapshot = $3, until_lsn = $4, updated_at = now()
WHERE %s AND set_config('synchronous_commit', '%s', true) IS NOT NULL%s`, t.SQLName(), where, commit, t.outbox.GuardSQL("AND"))
	}
	_, err = t.write(ctx, conn, rowWrite{
		tag: "move", kind: progressRow,
		byKey: fmt.Sprintf("WITH locked AS MATERIALIZED (SELECT FROM %s WHERE %s FOR UPDATE SKIP LOCKED)", t.SQLName(), claimed) +
			update(row+" AND EXISTS (SELECT FROM locked)"),
		byAddress: update(t.atAddressSQL("$5", claimed)),
	}, t.Name(), string(p.Process)+" ", p.text(stream), p.Settled.LSN)
	if errors.Is(err, ErrLocked) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("write the progress to %s: %w", t.SQLName(), err)
	}

	return true, nil
}

// ProgressTimeSQL returns an SQL expression for the time of the last progress write. Its parameter
// $1 is the name of the outbox.
func (t Table) ProgressTimeSQL() string {
	return fmt.Sprintf("(SELECT s.updated_at FROM %s s WHERE s.outbox = $1 AND s.shard = %d)", t.SQLName(), progressRow)
}
