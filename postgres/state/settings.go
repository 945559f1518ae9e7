package state

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/shard"
	"walrelay/postgres/table"
)

// Settings determine where a leader records which events are published. They are stored so that
// the next leader and walrelay reshard can verify their own.
type Settings struct {
	Delivery     string `json:"delivery"`
	AfterPublish string `json:"after_publish"`
	Naming
	Marking
	Selection
	Leaders
}

func (s Settings) String() string {
	return fmt.Sprintf("RELAY_DELIVERY=%s RELAY_AFTER_PUBLISH=%s", s.Delivery, s.AfterPublish)
}

// IsZero reports whether no settings are stored.
func (s Settings) IsZero() bool { return reflect.ValueOf(s).IsZero() }

// Matches reports whether the settings have the same Delivery and AfterPublish.
func (s Settings) Matches(other Settings) bool {
	return s.Delivery == other.Delivery && s.AfterPublish == other.AfterPublish
}

// Keeps reports whether the settings leave published rows pending.
func (s Settings) Keeps() bool { return s.AfterPublish == string(checkpoint.Keep) }

// Succeeding returns the settings that a leader stores in place of the last ones. If leavesKeep is set, keep remains
// stored until SettingsStore.LeaveKeep.
func (s Settings) Succeeding(last Settings, leavesKeep bool, now time.Time) Settings {
	s.Marking = last.Marking
	if leavesKeep {
		s.AfterPublish = last.AfterPublish
	}
	if leavesKeep || s.Keeps() && last.AfterPublish == string(checkpoint.Mark) {
		s.Changed = now
	}
	return s
}

// Marking records the changes from and to keep. Releases up to 0.6.0 store none.
type Marking struct {
	// Since is the server's time when the last change from keep was completed, or zero. An earlier published_at
	// says only that the row is not pending, and not when or whether it was sent.
	Since time.Time `json:"since,omitzero"`

	// Changed is when a relay last began to leave keep or returned to it from mark, or zero. Unless it is zero, the
	// table can have the relay's own marks although keep is stored.
	Changed time.Time `json:"changed,omitzero"`
}

// Latest combines the records of two shards.
func (m Marking) Latest(other Marking) Marking {
	if other.Since.After(m.Since) {
		m.Since = other.Since
	}
	if other.Changed.After(m.Changed) {
		m.Changed = other.Changed
	}
	return m
}

// Record is the Settings with what was true when they were read.
type Record struct {
	Settings
	Leader    string    `json:"leader"` // the host and process id of the last leader, if they are known
	Moved     bool      `json:"moved"`  // they were stored for another table or in another cluster
	Now       time.Time `json:"now"`    // on the server, if settings are stored
	Converted bool      `json:"-"`      // the last leader was of an earlier release
	Malformed bool      `json:"-"`      // they are invalid JSON
}

// SettingsStore keeps the Settings of a shard's last leader in settingsRow, as JSON.
type SettingsStore struct{ store }

// SettingsOf returns the SettingsStore of an outbox.
func SettingsOf(o *table.Outbox) SettingsStore { return SettingsStore{store{o}} }

// Read returns the settings, or zero if none are stored.
func (st SettingsStore) Read(ctx context.Context, conn *pgx.Conn, info table.Info) (s Settings, err error) {
	r, err := st.queue(ctx, postgres.NewBatch(conn), info)()
	return r.Settings, err
}

// ReadRecords returns the result of QueueRecord for each shard, in the order of shard.All.
func (st SettingsStore) ReadRecords(ctx context.Context, conn *pgx.Conn, info table.Info) (all []Record, err error) {
	sharding, err := ShardingOf(st.outbox).Read(ctx, conn, info)
	if err != nil {
		return nil, err
	}

	for _, id := range shard.All(sharding.Count) {
		last, err := SettingsOf(st.outbox.ForShard(id)).QueueRecord(ctx, postgres.NewBatch(conn), info)()
		if err != nil {
			return nil, err
		}
		all = append(all, last)
	}
	return all, nil
}

// QueueRecord reads the settings. They are zero if the role cannot read them, or if they are invalid JSON,
// which the next leader replaces.
func (st SettingsStore) QueueRecord(ctx context.Context, b *postgres.Batch, info table.Info) func() (Record, error) {
	read := st.queue(ctx, b, info)
	return func() (Record, error) {
		r, err := read()
		malformed := postgres.HasCode(err, pgerrcode.InvalidTextRepresentation)
		if malformed || postgres.IsUnreadable(err) {
			return Record{Malformed: malformed}, nil
		}
		return r, err
	}
}

func (st SettingsStore) queue(ctx context.Context, b *postgres.Batch, info table.Info) func() (Record, error) {
	rows := b.Query(ctx, fmt.Sprintf(`/* walrelay:settings-read */ SELECT (coalesce(s.snapshot, '{}')::jsonb
  || jsonb_build_object('moved', s.table_oid <> %d OR s.system_id <> c.system_identifier, 'now', now()))::json %s`,
		info.TableOID, st.fromSQL("$1", info)), st.Name())
	return func() (Record, error) {
		var entry struct {
			Record
			LastLeader
			owners
		}
		if err := rows.Scan(&entry); err != nil && !errors.Is(err, pgx.ErrNoRows) {
			return Record{}, fmt.Errorf("read the relay's settings from %s: %w", st.SQLName(), err)
		}

		if entry.RoutingOwner != entry.Process {
			entry.Routing = Routing{}
		}
		if entry.OriginOwner != entry.Process {
			entry.Origin = Origin{}
			entry.Leader = ""
		}
		if !entry.IsZero() && (entry.Current.Variables == nil || entry.CurrentOwner != entry.Process) {
			entry.Convert(st.outbox.Choices)
			entry.Converted = true
		}
		entry.Now = entry.Now.UTC()
		return entry.Record, nil
	}
}

// fromSQL returns the clauses that select the entry with the settings as s. name is SQL for the outbox's name.
// Like PhaseStore, it matches a renamed table by its OID.
func (st SettingsStore) fromSQL(name string, info table.Info) string {
	return fmt.Sprintf(`FROM %[1]s s, pg_control_system() c
WHERE s.shard = %[2]d AND (s.outbox = %[3]s OR s.table_oid = %[4]d AND s.system_id = c.system_identifier AND %[5]s)
ORDER BY s.outbox <> %[3]s, s.updated_at DESC LIMIT 1`, st.SQLName(), settingsRow, name, info.TableOID, st.sameShardSQL())
}

// Write stores the settings.
func (st SettingsStore) Write(ctx context.Context, conn *pgx.Conn, info table.Info, s Settings) error {
	return st.write(ctx, conn, info, s, "", st.outbox.GuardSQL("WHERE"))
}

// WriteFirst is like Write, but preserves the LastLeader, which a stream stores before the first settings.
func (st SettingsStore) WriteFirst(ctx context.Context, conn *pgx.Conn, info table.Info, s Settings) error {
	leader := fmt.Sprintf(`::jsonb || coalesce((SELECT jsonb_object_agg(key, value) FROM %s, jsonb_each(snapshot::jsonb) WHERE outbox = %s AND shard = %d
  AND key IN ('poller', 'stored_from', 'leader', 'routing_of', 'origin_of', 'current_of')), '{}')`, st.SQLName(), postgres.Literal(st.Name()), settingsRow)
	return st.write(ctx, conn, info, s, leader, st.outbox.GuardSQL("WHERE"))
}

// LeaveKeep stores mark as the setting, with the time. It requires that the backend with this PID still holds an advisory
// lock, because the successor of a former leader may run with keep.
func (st SettingsStore) LeaveKeep(ctx context.Context, conn *pgx.Conn, info table.Info, lockPID int32) error {
	s, err := st.Read(ctx, conn, info)
	if err != nil {
		return err
	}

	s.AfterPublish = string(checkpoint.Mark)
	leads := " WHERE " + leader.HoldsSQL(lockPID)
	if err := st.write(ctx, conn, info, s, "::jsonb || jsonb_build_object('since', now())", leads+st.outbox.GuardSQL("AND")); err != nil {
		return err
	}

	s, err = st.Read(ctx, conn, info)
	if err == nil && s.Keeps() {
		return errors.New("the relay is no longer the leader")
	}

	return err
}

// write appends suffix to the literal with the settings, and where to the query that selects it.
func (st SettingsStore) write(ctx context.Context, conn *pgx.Conn, info table.Info, s Settings, suffix, where string) error {
	text, err := json.Marshal(s)
	if err != nil {
		return err
	}

	// Literals save the round trip that prepares a statement. Unlike a cast from jsonb, concat cannot call a function of the application.
	_, err = st.change(ctx, conn, "write the relay's settings to", fmt.Sprintf(`/* walrelay:settings-write */
INSERT INTO %[1]s (outbox, shard, table_oid, system_id, snapshot)
SELECT %[2]s, %[3]d, %[4]d, system_identifier, %[5]s FROM pg_control_system()%[6]s
ON CONFLICT (outbox, shard) DO UPDATE SET table_oid = excluded.table_oid, system_id = excluded.system_id, snapshot = excluded.snapshot, updated_at = now()`,
		st.SQLName(), postgres.Literal(st.Name()), settingsRow, info.TableOID, "concat("+postgres.Literal(string(text))+suffix+")", where))
	return err
}

// Amend replaces the Naming, Selection and Leaders of the stored settings. Unlike Write, it
// preserves the LastLeader. If they are still stored under the old name of a renamed table, it amends a copy.
func (st SettingsStore) Amend(ctx context.Context, conn *pgx.Conn, info table.Info, s Settings) error {
	text, err := json.Marshal(struct {
		Naming
		Selection
		Leaders
	}{s.Naming, s.Selection, s.Leaders})
	if err != nil {
		return err
	}

	name := postgres.Literal(st.Name())
	amended := fmt.Sprintf(`concat(s.snapshot::jsonb - 'service' - 'pending' - 'mark_column' - 'changes' || %s::jsonb
  || jsonb_build_object('routing_of', s.snapshot::jsonb -> 'poller', 'origin_of', s.snapshot::jsonb -> 'poller', 'current_of', s.snapshot::jsonb -> 'poller',
       'leader', CASE WHEN s.snapshot::jsonb -> 'origin_of' = s.snapshot::jsonb -> 'poller' THEN s.snapshot::jsonb -> 'leader' END))`,
		postgres.Literal(string(text)))
	_, err = st.change(ctx, conn, "write the relay's settings to", fmt.Sprintf(`/* walrelay:naming-write */
INSERT INTO %[1]s AS s (outbox, shard, table_oid, system_id, snapshot)
SELECT %[2]s, s.shard, %[6]d, s.system_identifier, %[3]s FROM (SELECT s.*, c.system_identifier %[4]s) s%[5]s
ON CONFLICT (outbox, shard) DO UPDATE SET table_oid = excluded.table_oid, system_id = excluded.system_id, snapshot = %[3]s, updated_at = now()`,
		st.SQLName(), name, amended, st.fromSQL(name, info), st.outbox.GuardSQL("WHERE"), info.TableOID))
	return err
}

// ReplaceCluster stores a cluster id if the stored one is still before, so conn need not hold the advisory lock.
func (st SettingsStore) ReplaceCluster(ctx context.Context, conn *pgx.Conn, before, now string) (stored bool, err error) {
	return st.change(ctx, conn, "write the relay's settings to", fmt.Sprintf(`/* walrelay:routing-write */
UPDATE %s SET snapshot = concat(jsonb_set(snapshot::jsonb, '{routing,cluster}', to_jsonb(%s::text)))
WHERE outbox = %s AND shard = %d AND coalesce(snapshot::jsonb #>> '{routing,cluster}', '') = %s%s`,
		st.SQLName(), postgres.Literal(now), postgres.Literal(st.Name()), settingsRow, postgres.Literal(before), st.outbox.GuardSQL("AND")))
}
