package state

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/table"
)

// ResetIfCopied clears the stream's state if it was written for another table, as after a schema was
// cloned or restored. It keeps the pauses and the previous servers. The table must have no slot, and
// the caller must hold its advisory lock.
//
// If the table has moved here from another cluster, and only the WAL may have held some of its events,
// the state stays, so that the gap is reported.
func (t Table) ResetIfCopied(ctx context.Context, conn *pgx.Conn, v table.Info) (reset bool, err error) {
	s, _, err := t.ReadState(ctx, conn, v)
	if err != nil || !s.Replaced {
		return false, err
	}
	record, _, err := t.ReadSlot(ctx, conn)
	if err != nil {
		return false, err
	}
	phase := Polling
	if t.outbox.AfterPublish == checkpoint.Keep || s.Phase == Unknown {
		phase = Unknown
	}
	sameName := record.Slot == t.outbox.Names.Slot() || strings.HasPrefix(record.Slot, t.outbox.Names.Publication()+"_db")
	if sameName && record.Limit == 0 && (phase == Unknown || record.DeletedAt != 0) {
		return false, nil
	}
	tag, err := postgres.Exec(ctx, conn, fmt.Sprintf(`/* walrelay:reset-copied */
UPDATE %[1]s SET table_oid = $2, phase = CASE shard WHEN 0 THEN $3 ELSE '' END, snapshot = NULL, until_lsn = NULL
WHERE outbox = $1 AND shard >= %[2]d AND shard <> %[3]d AND EXISTS (SELECT FROM %[1]s WHERE outbox = $1 AND shard = 0 AND table_oid <> $2)`,
		t.SQLName(), progressShard, shardingRow), t.Name(), v.TableOID, string(phase))
	if err != nil {
		return false, fmt.Errorf("reset the copied rows of %s: %w", t.SQLName(), err)
	}
	return tag.RowsAffected() > 0, nil
}
