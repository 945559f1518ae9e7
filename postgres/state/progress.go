package state

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// Progress records how far the stream is settled and published. Settled is written after the rows
// are settled, and Published before; see settleBatch in package replication. Both are in the
// same database as the rows, so they remain valid after a crash, failover or restore.
type Progress struct {
	Settled   outbox.Position // all rows before it are settled; has no timeline; zero if unknown
	Published outbox.Position // all rows before it are on Kafka; zero unless it is after Settled
	Process   Process         // the last leader; empty if unknown

	OtherStream string // the stream that the stored row belongs to, if that is another; the rest is then zero
}

// text encodes the fields that have no column as "process ordinal[+lsn+ordinal] stream". The optional part is Published.
func (p Progress) text(stream string) string {
	published := ""
	if p.Settled.Before(p.Published) {
		published = fmt.Sprintf("+%d+%d", uint64(p.Published.LSN), p.Published.Ordinal)
	}
	return fmt.Sprintf("%s %d%s %s", p.Process, p.Settled.Ordinal, published, stream)
}

// parse decodes text if it belongs to stream.
func (p *Progress) parse(text, stream string) {
	process, rest, _ := strings.Cut(text, " ")
	positions, name, _ := strings.Cut(rest, " ")
	var published outbox.Position
	n, _ := fmt.Sscanf(positions, "%d+%d+%d", &p.Settled.Ordinal, (*uint64)(&published.LSN), &published.Ordinal)
	if n == 3 {
		p.Published = published
	}

	p.Process = Process(process)
	if n == 0 || name != stream {
		*p = Progress{OtherStream: name}
	}
}

// Commit is the value of synchronous_commit with which the progress advances.
type Commit string

const (
	CommitAsync Commit = "off"
	CommitLocal Commit = "local" // waits for the local WAL flush
)

// ProgressStore keeps the Progress in progressRow, with the settled LSN in until_lsn.
type ProgressStore struct{ store }

// ProgressOf returns the ProgressStore of an outbox.
func ProgressOf(o *table.Outbox) ProgressStore { return ProgressStore{store{o}} }

// Read returns the progress of a stream, which is identified by its slot and publication
// names. The result is zero if the row belongs to another cluster, table or stream, or is past the
// end of the WAL.
func (st ProgressStore) Read(ctx context.Context, conn *pgx.Conn, info table.Info, stream string) (p *Progress, err error) {
	p = new(Progress)
	var text string
	err = postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:progress */
SELECT coalesce(s.snapshot, ''), coalesce(s.until_lsn, '0/0') FROM %s s
WHERE s.outbox = $1 AND s.shard = %d AND s.table_oid = $2 AND s.system_id = (SELECT system_identifier FROM pg_control_system()) AND s.until_lsn <= %s`,
		st.SQLName(), progressRow, postgres.InsertLSNSQL), st.Name(), info.TableOID).Scan(&text, &p.Settled.LSN)
	if errors.Is(err, pgx.ErrNoRows) {
		return new(Progress), nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the progress in %s: %w", st.SQLName(), err)
	}

	p.parse(text, stream)
	return p, nil
}

// Claim records this process as the leader at the start of a session. It returns false,
// without waiting, if the row is locked.
func (st ProgressStore) Claim(ctx context.Context, lockHolder *pgconn.PgConn, info table.Info, p Progress, stream string) (claimed bool, err error) {
	rows, err := postgres.WriteSimple(ctx, lockHolder, fmt.Sprintf(`/* walrelay:lead */
WITH locked AS MATERIALIZED (SELECT FROM %[1]s WHERE outbox = %[2]s AND shard = %[3]d%[7]s FOR UPDATE SKIP LOCKED)
INSERT INTO %[1]s AS s (outbox, shard, table_oid, system_id, snapshot, until_lsn)
SELECT %[2]s, %[3]d, %[4]d, system_identifier, %[5]s, %[6]s FROM pg_control_system()
WHERE EXISTS (SELECT FROM locked) OR NOT EXISTS (SELECT FROM %[1]s WHERE outbox = %[2]s AND shard = %[3]d)
ON CONFLICT (outbox, shard) DO UPDATE SET table_oid = excluded.table_oid, system_id = excluded.system_id,
  snapshot = excluded.snapshot, until_lsn = excluded.until_lsn, updated_at = now()`,
		st.SQLName(), postgres.Literal(st.Name()), progressRow, info.TableOID, postgres.Literal(p.text(stream)), postgres.Literal(p.Settled.LSN.String()),
		st.outbox.GuardSQL("AND")))
	if err != nil {
		return false, fmt.Errorf("write %s: %w", st.SQLName(), err)
	}
	return rows > 0, nil
}

// Unlocked reports whether Claim would find the row unlocked now.
func (st ProgressStore) Unlocked(ctx context.Context, conn *pgx.Conn) (bool, error) {
	tag, err := postgres.Exec(ctx, conn, fmt.Sprintf("/* walrelay:progress-unlocked */ SELECT FROM %s WHERE outbox = $1 AND shard = %d FOR UPDATE SKIP LOCKED",
		st.SQLName(), progressRow), st.Name())
	if postgres.IsLockTimeout(err) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("lock the progress in %s: %w", st.SQLName(), err)
	}
	return tag.RowsAffected() > 0, nil
}

// Advance updates the progress. It returns false if the row is locked or another process has claimed it.
func (st ProgressStore) Advance(ctx context.Context, conn *pgx.Conn, p Progress, stream string, commit Commit) (advanced bool, err error) {
	row := fmt.Sprintf("outbox = $1 AND shard = %d", progressRow)
	claimed := row + " AND starts_with(snapshot, $2)"
	update := func(where string) string {
		return fmt.Sprintf(`
UPDATE %s SET snapshot = $3, until_lsn = $4, updated_at = now()
WHERE %s AND set_config('synchronous_commit', '%s', true) IS NOT NULL%s`, st.SQLName(), where, commit, st.outbox.GuardSQL("AND"))
	}
	_, err = st.writeUnlessLocked(ctx, conn, rowWrite{
		tag: "move", kind: progressRow,
		byKey: fmt.Sprintf("WITH locked AS MATERIALIZED (SELECT FROM %s WHERE %s FOR UPDATE SKIP LOCKED)", st.SQLName(), claimed) +
			update(row+" AND EXISTS (SELECT FROM locked)"),
		byAddress: update(st.atAddressSQL("$5", claimed)),
	}, st.Name(), string(p.Process)+" ", p.text(stream), p.Settled.LSN)
	if errors.Is(err, ErrLocked) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("write the progress to %s: %w", st.SQLName(), err)
	}

	return true, nil
}

// TimeSQL returns an SQL expression for the time of the last progress write. Its parameter
// $1 is the name of the outbox.
func (st ProgressStore) TimeSQL() string {
	return fmt.Sprintf("(SELECT s.updated_at FROM %s s WHERE s.outbox = $1 AND s.shard = %d)", st.SQLName(), progressRow)
}
