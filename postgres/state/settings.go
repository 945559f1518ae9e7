package state

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"reflect"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/shard"
	"walrelay/postgres/table"
)

func (s Settings) String() string {
	return fmt.Sprintf("RELAY_DELIVERY=%s RELAY_AFTER_PUBLISH=%s", s.Delivery, s.AfterPublish)
}

// ReadSettings returns the settings of the shard's last leader, or zero if none are stored.
func (t Table) ReadSettings(ctx context.Context, conn *pgx.Conn, info table.Info) (s Settings, err error) {
	r, err := t.queueRecord(ctx, postgres.NewBatch(conn), info)()
	return r.Settings, err
}

// ReadRecords returns the result of QueueRecord for each shard, in the order of shard.All.
func (t Table) ReadRecords(ctx context.Context, conn *pgx.Conn, info table.Info) (all []Record, err error) {
	sharding, err := t.ReadSharding(ctx, conn, info)
	if err != nil {
		return nil, err
	}

	for _, id := range shard.All(sharding.Count) {
		last, err := t.Shard(id).QueueRecord(ctx, postgres.NewBatch(conn), info)()
		if err != nil {
			return nil, err
		}
		all = append(all, last)
	}
	return all, nil
}

// QueueRecord reads the settings of the shard's last leader. They are zero if the role cannot read them, or if they are
// invalid JSON, which the next leader replaces.
func (t Table) QueueRecord(ctx context.Context, b *postgres.Batch, info table.Info) func() (Record, error) {
	read := t.queueRecord(ctx, b, info)
	return func() (Record, error) {
		r, err := read()
		malformed := postgres.HasCode(err, pgerrcode.InvalidTextRepresentation)
		if malformed || postgres.IsUnreadable(err) {
			return Record{Malformed: malformed}, nil
		}
		return r, err
	}
}

// fromSettingsSQL returns the clauses that select the entry with the settings as s. name is SQL for the outbox's name.
// Like ReadState, it matches a renamed table by its OID.
func (t Table) fromSettingsSQL(name string, info table.Info) string {
	return fmt.Sprintf(`FROM %[1]s s, pg_control_system() c
WHERE s.shard = %[2]d AND (s.outbox = %[3]s OR s.table_oid = %[4]d AND s.system_id = c.system_identifier AND %[5]s)
ORDER BY s.outbox <> %[3]s, s.updated_at DESC LIMIT 1`, t.SQLName(), settingsRow, name, info.TableOID, t.sameShardSQL())
}

func (t Table) queueRecord(ctx context.Context, b *postgres.Batch, info table.Info) func() (Record, error) {
	rows := b.Query(ctx, fmt.Sprintf(`/* walrelay:settings-read */ SELECT (coalesce(s.snapshot, '{}')::jsonb
  || jsonb_build_object('moved', s.table_oid <> %d OR s.system_id <> c.system_identifier, 'now', now()))::json %s`,
		info.TableOID, t.fromSettingsSQL("$1", info)), t.Name())
	return func() (Record, error) {
		var entry struct {
			Record
			LastLeader
			owners
		}
		if err := rows.Scan(&entry); err != nil && !errors.Is(err, pgx.ErrNoRows) {
			return Record{}, fmt.Errorf("read the relay's settings from %s: %w", t.SQLName(), err)
		}

		if entry.RoutingOwner != entry.Process {
			entry.Routing = Routing{}
		}
		if entry.OriginOwner != entry.Process {
			entry.Origin = Origin{}
			entry.Leader = ""
		}
		if !entry.IsZero() && (entry.Current.Variables == nil || entry.CurrentOwner != entry.Process) {
			entry.Convert(t.outbox.Choices)
			entry.Converted = true
		}
		entry.Now = entry.Now.UTC()
		return entry.Record, nil
	}
}

// IsZero reports whether no settings are stored.
func (s Settings) IsZero() bool { return reflect.ValueOf(s).IsZero() }

// Matches reports whether the settings have the same Delivery and AfterPublish.
func (s Settings) Matches(other Settings) bool {
	return s.Delivery == other.Delivery && s.AfterPublish == other.AfterPublish
}

// Keeps reports whether the settings leave published rows pending.
func (s Settings) Keeps() bool { return s.AfterPublish == string(checkpoint.Keep) }

// WriteSettings stores the settings.
func (t Table) WriteSettings(ctx context.Context, conn *pgx.Conn, info table.Info, s Settings) error {
	return t.writeSettings(ctx, conn, info, s, "", t.outbox.GuardSQL("WHERE"))
}

// WriteFirstSettings is like WriteSettings, but preserves the LastLeader, which a stream stores before the first settings.
func (t Table) WriteFirstSettings(ctx context.Context, conn *pgx.Conn, info table.Info, s Settings) error {
	leader := fmt.Sprintf(`::jsonb || coalesce((SELECT jsonb_object_agg(key, value) FROM %s, jsonb_each(snapshot::jsonb) WHERE outbox = %s AND shard = %d
  AND key IN ('poller', 'stored_from', 'leader', 'routing_of', 'origin_of', 'current_of')), '{}')`, t.SQLName(), postgres.Literal(t.Name()), settingsRow)
	return t.writeSettings(ctx, conn, info, s, leader, t.outbox.GuardSQL("WHERE"))
}

// writeSettings appends suffix to the literal with the settings, and where to the query that selects it.
func (t Table) writeSettings(ctx context.Context, conn *pgx.Conn, info table.Info, s Settings, suffix, where string) error {
	text, err := json.Marshal(s)
	if err != nil {
		return err
	}

	// Literals save the round trip that prepares a statement. Unlike a cast from jsonb, concat cannot call a function of the application.
	_, err = postgres.Write(ctx, conn, fmt.Sprintf(`/* walrelay:settings-write */
INSERT INTO %[1]s (outbox, shard, table_oid, system_id, snapshot)
SELECT %[2]s, %[3]d, %[4]d, system_identifier, %[5]s FROM pg_control_system()%[6]s
ON CONFLICT (outbox, shard) DO UPDATE SET table_oid = excluded.table_oid, system_id = excluded.system_id, snapshot = excluded.snapshot, updated_at = now()`,
		t.SQLName(), postgres.Literal(t.Name()), settingsRow, info.TableOID, "concat("+postgres.Literal(string(text))+suffix+")", where))
	if err != nil {
		return fmt.Errorf("write the relay's settings to %s: %w", t.SQLName(), err)
	}

	return nil
}

// AmendSettings replaces the Naming, Selection and Leaders of the stored settings. Unlike WriteSettings, it
// preserves the LastLeader. If they are still stored under the old name of a renamed table, it amends a copy.
func (t Table) AmendSettings(ctx context.Context, conn *pgx.Conn, info table.Info, s Settings) error {
	text, err := json.Marshal(struct {
		Naming
		Selection
		Leaders
	}{s.Naming, s.Selection, s.Leaders})
	if err != nil {
		return err
	}

	name := postgres.Literal(t.Name())
	amended := fmt.Sprintf(`concat(s.snapshot::jsonb - 'service' - 'pending' - 'mark_column' - 'changes' || %s::jsonb
  || jsonb_build_object('routing_of', s.snapshot::jsonb -> 'poller', 'origin_of', s.snapshot::jsonb -> 'poller', 'current_of', s.snapshot::jsonb -> 'poller',
       'leader', CASE WHEN s.snapshot::jsonb -> 'origin_of' = s.snapshot::jsonb -> 'poller' THEN s.snapshot::jsonb -> 'leader' END))`,
		postgres.Literal(string(text)))
	_, err = postgres.Write(ctx, conn, fmt.Sprintf(`/* walrelay:naming-write */
INSERT INTO %[1]s AS s (outbox, shard, table_oid, system_id, snapshot)
SELECT %[2]s, s.shard, %[6]d, s.system_identifier, %[3]s FROM (SELECT s.*, c.system_identifier %[4]s) s%[5]s
ON CONFLICT (outbox, shard) DO UPDATE SET table_oid = excluded.table_oid, system_id = excluded.system_id, snapshot = %[3]s, updated_at = now()`,
		t.SQLName(), name, amended, t.fromSettingsSQL(name, info), t.outbox.GuardSQL("WHERE"), info.TableOID))
	if err != nil {
		return fmt.Errorf("write the relay's settings to %s: %w", t.SQLName(), err)
	}

	return nil
}

// ReplaceCluster stores a cluster id if the stored one is still before, so conn need not hold the advisory lock.
func (t Table) ReplaceCluster(ctx context.Context, conn *pgx.Conn, before, now string) (stored bool, err error) {
	tag, err := postgres.Write(ctx, conn, fmt.Sprintf(`/* walrelay:routing-write */
UPDATE %s SET snapshot = concat(jsonb_set(snapshot::jsonb, '{routing,cluster}', to_jsonb(%s::text)))
WHERE outbox = %s AND shard = %d AND coalesce(snapshot::jsonb #>> '{routing,cluster}', '') = %s%s`,
		t.SQLName(), postgres.Literal(now), postgres.Literal(t.Name()), settingsRow, postgres.Literal(before), t.outbox.GuardSQL("AND")))
	if err != nil {
		return false, fmt.Errorf("write the relay's settings to %s: %w", t.SQLName(), err)
	}

	return tag.RowsAffected() > 0, nil
}

// ReadLastLeader returns the zero value if no leader has stored its name.
func (t Table) ReadLastLeader(ctx context.Context, conn *pgx.Conn) (p LastLeader, err error) {
	var text string
	err = postgres.Query(ctx, conn, fmt.Sprintf("/* walrelay:poller-read */ SELECT coalesce(max(snapshot), '') FROM %s WHERE outbox = $1 AND shard = %d",
		t.SQLName(), settingsRow), t.Name()).Scan(&text)
	if err != nil {
		return p, fmt.Errorf("read the last poller from %s: %w", t.SQLName(), err)
	}
	if text != "" {
		if err := json.Unmarshal([]byte(text), &p); err != nil {
			return p, fmt.Errorf("read the last poller from %s: %w", t.SQLName(), err)
		}
	}
	return p, nil
}

// ReplaceLastLeader stores next, unless it equals last, which ReadLastLeader has returned. It writes the process only if that
// differs, because a new leader may have stored its own since.
func (t Table) ReplaceLastLeader(ctx context.Context, conn *pgx.Conn, tableOID uint32, last, next LastLeader) error {
	if next == last {
		return nil
	}
	if next.Process == last.Process {
		next.Process = ""
	}

	var leader string
	if host, err := os.Hostname(); err == nil && next.Process != "" {
		leader = fmt.Sprintf("process %d on host %s", os.Getpid(), host)
	}

	text, err := json.Marshal(struct {
		LastLeader
		owners
		Leader string `json:"leader,omitempty"`
	}{next, owners{next.Process, next.Process, next.Process}, leader})
	if err != nil {
		return err
	}

	_, err = postgres.Write(ctx, conn, fmt.Sprintf(`/* walrelay:poller-write */
INSERT INTO %s AS s (outbox, shard, table_oid, system_id, snapshot) SELECT %s, %d, %d, system_identifier, %s FROM pg_control_system()%s
ON CONFLICT (outbox, shard) DO UPDATE SET snapshot = concat(coalesce(s.snapshot, '{}')::jsonb || excluded.snapshot::jsonb), updated_at = now()`,
		t.SQLName(), postgres.Literal(t.Name()), settingsRow, tableOID, postgres.Literal(string(text)), t.outbox.GuardSQL("WHERE")))
	if err != nil {
		return fmt.Errorf("write the poller to %s: %w", t.SQLName(), err)
	}

	return nil
}
