package state

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

// Trial is the time from a shard's first start until any shard of the table has published an event.
type Trial struct {
	Open bool          `json:"-"`
	Idle time.Duration `json:"-"` // since a relay last renewed it, by the server's clock

	Keep        bool `json:"keep,omitempty"`         // it began with RELAY_AFTER_PUBLISH=keep, so the existing rows are still pending
	CheckTopics bool `json:"check_topics,omitempty"` // the default topics of another publisher's rows have yet to be looked up
	Waited      bool `json:"waited,omitempty"`       // it has waited with a slot, whose rows another publisher may have sent since
}

// QueueTrial reads the Trial. It is zero if walrelay_state is unavailable, or if an earlier release made the first start.
func (t Table) QueueTrial(ctx context.Context, b *postgres.Batch) func() (Trial, error) {
	rows := b.Query(ctx, fmt.Sprintf(`/* walrelay:trial-read */
SELECT extract(epoch FROM now() - updated_at)::bigint, snapshot FROM %[1]s s WHERE outbox = $1 AND shard = %[2]d AND NOT EXISTS (
  SELECT FROM %[1]s ended WHERE (ended.shard, ended.table_oid, ended.system_id) = (s.shard, s.table_oid, s.system_id) AND ended.snapshot IS NULL)`,
		t.SQLName(), trialRow), t.Name())
	return func() (Trial, error) {
		var seconds int64
		var text []byte
		err := rows.Scan(&seconds, &text)
		if errors.Is(err, pgx.ErrNoRows) || postgres.IsUnreadable(err) {
			return Trial{}, nil
		}
		if err != nil {
			return Trial{}, fmt.Errorf("read %s: %w", t.SQLName(), err)
		}

		trial := Trial{Open: true, Idle: time.Duration(seconds) * time.Second}
		if err := json.Unmarshal(text, &trial); err != nil {
			return Trial{}, fmt.Errorf("read the first start from %s: %w", t.SQLName(), err)
		}
		return trial, nil
	}
}

// WriteTrial opens or replaces the Trial, and reports whether it has stored that.
func (t Table) WriteTrial(ctx context.Context, conn *pgx.Conn, info table.Info, trial Trial) (open bool, err error) {
	text, err := json.Marshal(trial)
	if err != nil {
		return false, err
	}

	tag, err := postgres.Write(ctx, conn, fmt.Sprintf(`/* walrelay:trial-write */
INSERT INTO %s (outbox, shard, table_oid, system_id, snapshot) SELECT $1, %d, %d, system_identifier, %s FROM pg_control_system()%s
ON CONFLICT (outbox, shard) DO UPDATE SET snapshot = excluded.snapshot, updated_at = now()`,
		t.SQLName(), trialRow, info.TableOID, postgres.Literal(string(text)), t.outbox.GuardSQL("WHERE")), t.Name())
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
