package state

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/table"
)

func (s Settings) String() string {
	return fmt.Sprintf("RELAY_DELIVERY=%s RELAY_AFTER_PUBLISH=%s", s.Delivery, s.AfterPublish)
}

// ReadSettings returns the settings of the shard's last leader, or zero if none are stored.
func (t Table) ReadSettings(ctx context.Context, conn *pgx.Conn, v table.Info) (s Settings, err error) {
	// Like ReadState, match a renamed table by its OID.
	err = postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:settings-read */ SELECT coalesce(s.snapshot, '{}')::json FROM %s s, pg_control_system() c
WHERE s.shard = %d AND (s.outbox = $1 OR s.table_oid = %d AND s.system_id = c.system_identifier AND %s) ORDER BY s.outbox <> $1, s.updated_at DESC LIMIT 1`,
		t.SQLName(), settingsRow, v.TableOID, t.sameShardSQL()), t.Name()).Scan(&s)
	if err != nil && !errors.Is(err, pgx.ErrNoRows) {
		return s, fmt.Errorf("read the relay's settings from %s: %w", t.SQLName(), err)
	}
	return s, nil
}

// Matches reports whether the settings are equal, apart from their Naming.
func (s Settings) Matches(other Settings) bool {
	other.Naming = s.Naming
	return s == other
}

// Keeps reports whether the settings leave published rows pending.
func (s Settings) Keeps() bool { return s.AfterPublish == string(checkpoint.Keep) }

// CheckSettings returns the settings of the last leader, and a *postgres.FatalError if this relay must
// not succeed it. Either it would rename the topics, or it leaves RELAY_AFTER_PUBLISH=keep: published rows then
// look pending, so a poll or the reconciliation scan would publish them again, after newer events.
func (t Table) CheckSettings(ctx context.Context, conn *pgx.Conn, v table.Info) (Settings, error) {
	last, err := t.ReadSettings(ctx, conn, v)
	if postgres.IsUnreadable(err) || postgres.HasCode(err, "22P02") { // invalid JSON, which the next leader replaces
		return Settings{}, nil
	}
	if err == nil {
		err = last.checkNaming(t.outbox)
	}
	if err != nil || !last.Keeps() || t.outbox.AfterPublish == checkpoint.Keep {
		return last, err
	}
	if n, _, err := t.outbox.CountPending(ctx, conn, v, 1); err != nil || n == 0 {
		return last, err
	}
	if s, _, err := t.ReadState(ctx, conn, v); err != nil || s.Phase == Unknown { // that relay has published nothing
		return last, err
	}
	settle := fmt.Sprintf("UPDATE %s SET %s WHERE %s", t.outbox.Table.SQL(), v.MarkSQL(), v.Model.PendingSQL(""))
	if v.MarkSQL() == "" {
		settle = fmt.Sprintf("DELETE FROM %s WHERE %s", t.outbox.Table.SQL(), v.Model.PendingSQL(""))
	}
	if v.Definition.Filter != "" && t.outbox.Shard.Whole() { // one statement serves all shards
		settle += " AND " + v.Definition.Filter
	}
	return last, &postgres.FatalError{
		Reason: fmt.Sprintf("the last relay of table %s ran with RELAY_AFTER_PUBLISH=keep, which leaves published rows pending, "+
			"so this one would publish them again", t.outbox.Table),
		Remedy: fmt.Sprintf("set RELAY_AFTER_PUBLISH=keep; to change it (docs/modes.md#leaving-keep), stop the writers, let a relay with keep run until %s "+
			"shows no slot lag, stop all relays, and run as the table's owner: BEGIN; %s; %s; COMMIT", t.outbox.Command("status"), settle, t.forgetSettingsSQL(v)),
	}
}

// forgetSettingsSQL returns the statement with which an operator clears the settings of all shards.
func (t Table) forgetSettingsSQL(v table.Info) string {
	var names []string
	for _, name := range t.names(max(1, t.outbox.Shard.Count)) {
		names = append(names, postgres.Literal(name))
	}
	return fmt.Sprintf("UPDATE %s SET snapshot = NULL WHERE shard = %d AND (outbox IN (%s) OR table_oid = %d)",
		t.SQLName(), settingsRow, strings.Join(names, ", "), v.TableOID)
}

// WriteSettings stores the settings.
func (t Table) WriteSettings(ctx context.Context, conn *pgx.Conn, v table.Info, s Settings) error {
	text, err := json.Marshal(s)
	if err != nil {
		return err
	}
	// Literals save the round trip that prepares a statement.
	_, err = postgres.Write(ctx, conn, fmt.Sprintf(`/* walrelay:settings-write */
INSERT INTO %[1]s (outbox, shard, table_oid, system_id, snapshot)
SELECT %[2]s, %[3]d, %[4]d, system_identifier, %[5]s FROM pg_control_system()%[6]s
ON CONFLICT (outbox, shard) DO UPDATE SET table_oid = excluded.table_oid, system_id = excluded.system_id, snapshot = excluded.snapshot, updated_at = now()`,
		t.SQLName(), postgres.Literal(t.Name()), settingsRow, v.TableOID, postgres.Literal(string(text)), t.outbox.GuardSQL("WHERE")))
	if err != nil {
		return fmt.Errorf("write the relay's settings to %s: %w", t.SQLName(), err)
	}
	return nil
}

// ReadPoller returns the last poller.
func (t Table) ReadPoller(ctx context.Context, conn *pgx.Conn) (p Poller, err error) {
	var text string
	err = postgres.Query(ctx, conn, fmt.Sprintf("/* walrelay:poller-read */ SELECT coalesce(max(snapshot), '') FROM %s WHERE outbox = $1 AND shard = %d",
		t.SQLName(), settingsRow), t.Name()).Scan(&text)
	if err == nil && text != "" {
		err = json.Unmarshal([]byte(text), &p)
	}
	if err != nil {
		return p, fmt.Errorf("read the last poller from %s: %w", t.SQLName(), err)
	}
	return p, nil
}

// ClaimPolling replaces the last poller with the result of next, if that differs. The caller holds the
// advisory lock, and is about to publish rows from the table.
func (t Table) ClaimPolling(ctx context.Context, conn *pgx.Conn, tableOID uint32, next func(last Poller) Poller) error {
	last, err := t.ReadPoller(ctx, conn)
	if err != nil {
		return err
	}
	poller := next(last)
	if poller == last {
		return nil
	}
	text, err := json.Marshal(poller)
	if err != nil {
		return err
	}
	_, err = postgres.Write(ctx, conn, fmt.Sprintf(`/* walrelay:poller-write */
INSERT INTO %s AS s (outbox, shard, table_oid, system_id, snapshot) SELECT $1, %d, $2::oid, system_identifier, $3::text FROM pg_control_system()%s
ON CONFLICT (outbox, shard) DO UPDATE SET snapshot = (coalesce(s.snapshot, '{}')::jsonb || excluded.snapshot::jsonb)::text, updated_at = now()`,
		t.SQLName(), settingsRow, t.outbox.GuardSQL("WHERE")), t.Name(), tableOID, string(text))
	if err != nil {
		return fmt.Errorf("write the poller to %s: %w", t.SQLName(), err)
	}
	return nil
}
