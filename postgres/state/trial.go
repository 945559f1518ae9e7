package state

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

// Trial is the time from a shard's first start until any shard of the table has published an event.
type Trial struct {
	Open bool
	Idle time.Duration // since a relay last renewed it, by the server's clock
}

// QueueTrial reads the Trial. It is zero if walrelay_state is unavailable, or if an earlier release made the first start.
func (t Table) QueueTrial(ctx context.Context, b *postgres.Batch) func() (Trial, error) {
	rows := b.Query(ctx, fmt.Sprintf(`/* walrelay:trial-read */
SELECT extract(epoch FROM now() - updated_at)::bigint FROM %[1]s s WHERE outbox = $1 AND shard = %[2]d AND NOT EXISTS (
  SELECT FROM %[1]s ended WHERE (ended.shard, ended.table_oid, ended.system_id) = (s.shard, s.table_oid, s.system_id) AND ended.snapshot IS NULL)`,
		t.SQLName(), trialRow), t.Name())
	return func() (Trial, error) {
		var seconds int64
		err := rows.Scan(&seconds)
		if errors.Is(err, pgx.ErrNoRows) || postgres.IsUnreadable(err) {
			return Trial{}, nil
		}
		if err != nil {
			return Trial{}, fmt.Errorf("read %s: %w", t.SQLName(), err)
		}
		return Trial{Open: true, Idle: time.Duration(seconds) * time.Second}, nil
	}
}

// BeginTrial opens the Trial, and reports whether it has stored that.
func (t Table) BeginTrial(ctx context.Context, conn *pgx.Conn, info table.Info) (open bool, err error) {
	tag, err := postgres.Write(ctx, conn, fmt.Sprintf(`/* walrelay:trial-write */
INSERT INTO %s (outbox, shard, table_oid, system_id, snapshot) SELECT $1, %d, %d, system_identifier, 'nothing published' FROM pg_control_system()%s
ON CONFLICT (outbox, shard) DO UPDATE SET snapshot = excluded.snapshot, updated_at = now()`,
		t.SQLName(), trialRow, info.TableOID, t.outbox.GuardSQL("WHERE")), t.Name())
	if err != nil {
		return false, fmt.Errorf("write %s: %w", t.SQLName(), err)
	}
	return tag.RowsAffected() > 0, nil
}

// RenewTrial records that a relay runs, and ends the Trial if that has published. It never reopens one, so conn need not
// hold the advisory lock.
func (t Table) RenewTrial(ctx context.Context, conn *pgx.Conn, published bool) (open bool, err error) {
	tag, err := postgres.Write(ctx, conn, fmt.Sprintf(`/* walrelay:trial-write */
UPDATE %s SET snapshot = CASE WHEN NOT %t THEN snapshot END, updated_at = now() WHERE outbox = $1 AND shard = %d AND snapshot IS NOT NULL%s`,
		t.SQLName(), published, trialRow, t.outbox.GuardSQL("AND")), t.Name())
	if err != nil {
		return true, fmt.Errorf("write %s: %w", t.SQLName(), err)
	}
	return tag.RowsAffected() > 0 && !published, nil
}
