package state

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/postgres"
	"walrelay/internal/table"
)

// settingsRow is the value of walrelay_state.shard in the row that stores the Settings.
const settingsRow = shardingRow + 1

// Settings determine where a leader records which events are published. They are stored so that
// walrelay reshard can verify its own.
type Settings struct {
	Delivery     string `json:"delivery"`
	AfterPublish string `json:"after_publish"`
}

func (s Settings) String() string {
	return fmt.Sprintf("RELAY_DELIVERY=%s RELAY_AFTER_PUBLISH=%s", s.Delivery, s.AfterPublish)
}

// ReadSettings returns the settings of the shard's last leader, or zero if none are stored.
func (t Table) ReadSettings(ctx context.Context, conn *pgx.Conn) (s Settings, err error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	err = postgres.Query(ctx, conn, fmt.Sprintf("/* walrelay:settings-read */ SELECT snapshot::json FROM %s WHERE outbox = $1 AND shard = %d AND snapshot IS NOT NULL",
		t.SQLName(), settingsRow), t.Name()).Scan(&s)
	if err != nil && !errors.Is(err, pgx.ErrNoRows) {
		return s, fmt.Errorf("read the relay's settings from %s: %w", t.SQLName(), err)
	}
	return s, nil
}

// WriteSettings stores the settings.
func (t Table) WriteSettings(ctx context.Context, conn *pgx.Conn, v table.Info, s Settings) error {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	text, err := json.Marshal(s)
	if err != nil {
		return err
	}
	// Literals save the round trip that prepares a statement.
	_, err = conn.Exec(ctx, fmt.Sprintf(`/* walrelay:settings-write */
INSERT INTO %[1]s (outbox, shard, table_oid, system_id, snapshot)
SELECT %[2]s, %[3]d, %[4]d, system_identifier, %[5]s FROM pg_control_system()
ON CONFLICT (outbox, shard) DO UPDATE SET table_oid = excluded.table_oid, system_id = excluded.system_id, snapshot = excluded.snapshot, updated_at = now()`,
		t.SQLName(), postgres.Literal(t.Name()), settingsRow, v.TableOID, postgres.Literal(string(text))))
	if err != nil {
		return fmt.Errorf("write the relay's settings to %s: %w", t.SQLName(), err)
	}
	return nil
}

// ClaimPolling records that process is about to publish rows from the table. If it was not the last
// to do so, ClaimPolling first calls changed, because a write that reports an error may still commit.
// The caller holds the advisory lock. A relay that never streams passes "", so that a table which is
// only ever polled needs no write.
//
// The name is a field of the stored settings. WriteSettings removes it, which counts as a change.
func (t Table) ClaimPolling(ctx context.Context, conn *pgx.Conn, v table.Info, process string, changed func()) error {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	var last string
	err := postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:poller-read */
SELECT coalesce(max(snapshot::json ->> 'poller'), '') FROM %s WHERE outbox = $1 AND shard = %d`, t.SQLName(), settingsRow), t.Name()).Scan(&last)
	if err != nil {
		return fmt.Errorf("read the last poller from %s: %w", t.SQLName(), err)
	}
	if last == process {
		return nil
	}
	changed()
	_, err = conn.Exec(ctx, fmt.Sprintf(`/* walrelay:poller-write */
INSERT INTO %s AS s (outbox, shard, table_oid, system_id, snapshot)
SELECT $1, %d, $2::oid, system_identifier, jsonb_build_object('poller', $3::text)::text FROM pg_control_system()
ON CONFLICT (outbox, shard) DO UPDATE SET snapshot = (coalesce(s.snapshot, '{}')::jsonb || excluded.snapshot::jsonb)::text, updated_at = now()`,
		t.SQLName(), settingsRow), t.Name(), v.TableOID, process)
	if err != nil {
		return fmt.Errorf("write the poller to %s: %w", t.SQLName(), err)
	}
	return nil
}
