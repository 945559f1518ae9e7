package state

import (
	"context"
	"fmt"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/state/shardrow"
	"walrelay/postgres/table"
)

// Sharding records into how many shards a table is split. Count changes only while no relay can
// publish, so a relay that has read it under its advisory lock may rely on it.
type Sharding struct {
	Count int    `json:"count"`
	Key   string `json:"key,omitempty"` // the hashed SQL expression, if Count exceeds 1

	// Unused is a count whose slots and publications walrelay reshard has yet to use or drop, or 0.
	Unused int `json:"unused,omitempty"`

	// These instruct the relays, and apply only while walrelay reshard holds its lock.
	Stop   bool          `json:"stop,omitempty"`    // release the advisory locks
	StopAt pglogrepl.LSN `json:"stop_at,omitempty"` // stream only what committed before this LSN
}

// ShardCountError reports that RELAY_SHARDS differs from the stored count.
type ShardCountError struct{ error }

// Check returns an error if a relay for this shard may not publish the table.
func (s Sharding) Check(o *table.Outbox) error {
	if count := max(1, o.Shard.Count); count != s.Count {
		return ShardCountError{
			fmt.Errorf("RELAY_SHARDS is %[1]d, but the table's shard count is %[2]d: set RELAY_SHARDS=%[2]d, or run %[3]s %[1]d", count, s.Count, o.Command("reshard")),
		}
	}
	return nil
}

// CheckKey returns an error if the table was split by another key than the settings select. Shards
// that disagree about the key would overlap.
func (s Sharding) CheckKey(o *table.Outbox, info table.Info) error {
	if s.Count == 1 {
		return nil
	}
	if o.WithShardKey(info, s.Key).ShardedByAggregateID != info.ShardedByAggregateID {
		return fmt.Errorf("table %s was sharded by another key meanwhile: inspecting it again", o.Table)
	}

	key, err := o.ShardKeySQL(info)
	if err != nil {
		return err
	}
	if key == s.Key {
		return nil
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("table %s is sharded by %s, but the record key is now %s", o.Table, s.Key, key),
		Remedy: "restore OUTBOX_COLUMN_PARTITION_KEY, OUTBOX_COLUMN_AGGREGATE_ID and their columns; run " + o.Command("reshard 1") +
			" before you change the key",
	}
}

// ShardingStore keeps the Sharding of the whole table in shardingRow, as JSON.
type ShardingStore struct{ store }

// ShardingOf returns the ShardingStore of an outbox.
func ShardingOf(o *table.Outbox) ShardingStore { return ShardingStore{store{o}} }

// Read returns the sharding record. If none is stored or readable, the table has one shard.
func (st ShardingStore) Read(ctx context.Context, conn *pgx.Conn, info table.Info) (sharding Sharding, err error) {
	return st.Queue(ctx, postgres.NewBatch(conn), info)()
}

// Queue is Read in a batch.
func (st ShardingStore) Queue(ctx context.Context, b *postgres.Batch, info table.Info) func() (Sharding, error) {
	rows := b.Query(ctx, shardrow.SQL(st.SQLName()), st.outbox.Table.Name, info.TableOID)
	return func() (sharding Sharding, err error) {
		err = rows.Scan(&sharding)
		switch {
		case isAbsent(err):
			return Sharding{Count: 1}, nil
		case err != nil:
			return sharding, fmt.Errorf("read the shard count from %s: %w", st.SQLName(), err)
		}
		return sharding, nil
	}
}

// Write stores the sharding record, and adds row 0 of the whole table if that is missing.
func (st ShardingStore) Write(ctx context.Context, conn *pgx.Conn, info table.Info, sharding Sharding) error {
	_, err := st.change(ctx, conn, "write the shard count to", fmt.Sprintf(`/* walrelay:shards-write */
		INSERT INTO %s AS s (outbox, shard, table_oid, system_id, snapshot)
		SELECT $1, r.shard, $2, system_identifier, r.sharding FROM pg_control_system(), (VALUES (%d, $3::json::text), (0, NULL)) r (shard, sharding)
		ON CONFLICT (outbox, shard) DO UPDATE SET snapshot = coalesce(excluded.snapshot, s.snapshot)`,
		st.SQLName(), shardingRow), st.outbox.Table.Name, info.TableOID, sharding)
	return err
}

// Init splits a table that has no stored sharding record and has never had a leader, and otherwise does
// nothing. The caller holds the advisory lock of a shard.
func (st ShardingStore) Init(ctx context.Context, conn *pgx.Conn, info table.Info, sharding Sharding) error {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	return pgx.BeginFunc(ctx, conn, func(pgx.Tx) error {
		tag, err := postgres.Write(ctx, conn, fmt.Sprintf(`/* walrelay:shards-init */
			INSERT INTO %[1]s (outbox, shard, table_oid, system_id) SELECT $1, %[2]d, $2, system_identifier FROM pg_control_system()
			WHERE NOT EXISTS (SELECT FROM %[1]s WHERE (outbox = $1 OR table_oid = $2 AND system_id = system_identifier) AND phase <> '')
			ON CONFLICT DO NOTHING`, st.SQLName(), shardingRow), st.outbox.Table.Name, info.TableOID)
		if err != nil {
			return err
		}
		if tag.RowsAffected() == 0 {
			return nil
		}
		return st.Switch(ctx, conn, info, 1, sharding, Unknown)
	})
}

// Switch replaces the state of the previous shards with that of new ones in the given phase.
// They inherit the pauses and the list of previous servers. It must run in a transaction.
func (st ShardingStore) Switch(ctx context.Context, conn *pgx.Conn, info table.Info, previous int, sharding Sharding, phase Phase) error {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	if err := st.Write(ctx, conn, info, sharding); err != nil {
		return err
	}
	if err := st.switchStates(ctx, conn, info, st.names(previous), st.names(sharding.Count), phase); err != nil {
		return fmt.Errorf("write the state of the shards to %s: %w", st.SQLName(), err)
	}
	return nil
}

// switchStates resets the rows of the former and the new shards, and copies the pause and the earlier clusters to the new ones.
func (st ShardingStore) switchStates(ctx context.Context, conn *pgx.Conn, info table.Info, from, to []string, phase Phase) error {
	// The rows stay, because the relay's role may lack DELETE. Their phase is not Unknown, which would stand for a first start.
	_, err := postgres.Write(ctx, conn, fmt.Sprintf(`UPDATE %s SET phase = CASE shard WHEN 0 THEN 'polling' ELSE '' END, snapshot = NULL, until_lsn = NULL
		WHERE outbox = ANY ($1::text[] || $2::text[]) AND shard >= %d AND shard NOT IN (%d, %d)`, st.SQLName(), progressRow, shardingRow, ignoredRow), from, to)
	if err != nil {
		return err
	}

	_, err = postgres.Write(ctx, conn, fmt.Sprintf(`INSERT INTO %[1]s (outbox, shard, table_oid, system_id, phase, paused_at, paused_topics)
		SELECT name, 0, $3, system_identifier, $4, p.paused_at, coalesce(p.paused_topics - '%[2]s', '{}')
		FROM unnest($2::text[]) name, pg_control_system() LEFT JOIN %[1]s p ON p.outbox = $1 AND p.shard = 0
		ON CONFLICT (outbox, shard) DO UPDATE SET table_oid = excluded.table_oid, system_id = excluded.system_id, phase = excluded.phase,
			paused_at = excluded.paused_at, paused_topics = excluded.paused_topics, updated_at = now()`, st.SQLName(), fenceKey),
		from[0], to, info.TableOID, string(phase))
	if err != nil {
		return err
	}

	_, err = postgres.Write(ctx, conn, fmt.Sprintf(`INSERT INTO %[1]s (outbox, shard, table_oid, system_id)
		SELECT name, p.shard, p.table_oid, p.system_id FROM unnest($2::text[]) name, %[1]s p WHERE p.outbox = $1 AND p.shard < %[2]d
		ON CONFLICT DO NOTHING`, st.SQLName(), progressRow), from[0], to)
	return err
}
