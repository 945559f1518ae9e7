package state

import (
	"context"
	"encoding/json"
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

// TrialStore keeps an open Trial in trialRow, as JSON. The text is NULL once it has ended.
type TrialStore struct{ store }

// TrialOf returns the TrialStore of an outbox.
func TrialOf(o *table.Outbox) TrialStore { return TrialStore{store{o}} }

// Queue reads the Trial. It is zero if walrelay_state is unavailable, or if an earlier release made the first start.
func (st TrialStore) Queue(ctx context.Context, b *postgres.Batch) func() (Trial, error) {
	rows := b.Query(ctx, fmt.Sprintf(`/* walrelay:trial-read */
SELECT extract(epoch FROM now() - updated_at)::bigint, snapshot FROM %[1]s s WHERE outbox = $1 AND shard = %[2]d AND NOT EXISTS (
  SELECT FROM %[1]s ended WHERE (ended.shard, ended.table_oid, ended.system_id) = (s.shard, s.table_oid, s.system_id) AND ended.snapshot IS NULL)`,
		st.SQLName(), trialRow), st.Name())
	return func() (Trial, error) {
		var seconds int64
		var text []byte
		err := rows.Scan(&seconds, &text)
		if isAbsent(err) {
			return Trial{}, nil
		}
		if err != nil {
			return Trial{}, fmt.Errorf("read %s: %w", st.SQLName(), err)
		}

		trial := Trial{Open: true, Idle: time.Duration(seconds) * time.Second}
		if err := json.Unmarshal(text, &trial); err != nil {
			return Trial{}, fmt.Errorf("read the first start from %s: %w", st.SQLName(), err)
		}
		return trial, nil
	}
}

// Write opens or replaces the Trial, and reports whether it has stored that.
func (st TrialStore) Write(ctx context.Context, conn *pgx.Conn, info table.Info, trial Trial) (open bool, err error) {
	text, err := json.Marshal(trial)
	if err != nil {
		return false, err
	}

	return st.change(ctx, conn, "write", fmt.Sprintf(`/* walrelay:trial-write */
INSERT INTO %s (outbox, shard, table_oid, system_id, snapshot) SELECT $1, %d, %d, system_identifier, %s FROM pg_control_system()%s
ON CONFLICT (outbox, shard) DO UPDATE SET snapshot = excluded.snapshot, updated_at = now()`,
		st.SQLName(), trialRow, info.TableOID, postgres.Literal(string(text)), st.outbox.GuardSQL("WHERE")), st.Name())
}

// Renew records that a relay runs. It never reopens a Trial, so conn need not hold the advisory lock.
func (st TrialStore) Renew(ctx context.Context, conn *pgx.Conn) (open bool, err error) {
	return st.change(ctx, conn, "write", st.touchSQL("false"), st.Name())
}

// End ends the Trial for all shards. conn need not hold the advisory lock.
func (st TrialStore) End(ctx context.Context, conn *pgx.Conn) error {
	_, err := st.change(ctx, conn, "write", st.touchSQL("true"), st.Name())
	return err
}

// touchSQL returns the statement that renews an open Trial, and ends it if the SQL condition holds.
func (st TrialStore) touchSQL(ends string) string {
	return fmt.Sprintf(`/* walrelay:trial-write */
UPDATE %s SET snapshot = CASE WHEN NOT %s THEN snapshot END, updated_at = now() WHERE outbox = $1 AND shard = %d AND snapshot IS NOT NULL%s`,
		st.SQLName(), ends, trialRow, st.outbox.GuardSQL("AND"))
}
