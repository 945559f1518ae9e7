package table

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/decoder"
	"walrelay/postgres"
	"walrelay/postgres/state/shardrow"
)

// KeyColumns returns the mappings of which the first that is not NULL is a row's record key.
func (o *Outbox) KeyColumns() []string {
	if o.IgnoresPartitionKey {
		return []string{o.Columns.AggregateID}
	}
	return []string{o.Columns.PartitionKey, o.Columns.AggregateID}
}

// ShardKeySQL returns the record key of a row as an SQL expression of type text. It is valid in a
// publication's row filter.
func (o *Outbox) ShardKeySQL(info Info) (string, error) { return o.ShardKeyOfSQL(info, "") }

// ShardKeyOfSQL is ShardKeySQL with a prefix, such as "o.", before each column name.
func (o *Outbox) ShardKeyOfSQL(info Info, prefix string) (string, error) {
	var keys []string
	for i, name := range []string{o.Columns.PartitionKey, o.Columns.AggregateID} {
		at, path := decoder.Locate(info.Columns, name)
		switch {
		case at < 0, i == 0 && info.ShardedByAggregateID:
			continue
		case i == 0 && o.IgnoresPartitionKey:
			return "", &postgres.FatalError{
				Reason: fmt.Sprintf("RELAY_SHARDS would split table %s by %q, which ROUTER_FORMAT=debezium does not use as the record key", o.Table, name),
				Remedy: "set OUTBOX_COLUMN_PARTITION_KEY=-",
			}
		case i == 0 && path == nil && info.Columns[at].TypeOID == pgtype.ByteaOID:
			return "", &postgres.FatalError{
				Reason: fmt.Sprintf("RELAY_SHARDS cannot split table %s by %q, because the column is bytea", o.Table, name),
				Remedy: "store the record key as text, or do not use shards",
			}
		case path != nil && info.Columns[at].TypeOID != pgtype.JSONBOID:
			return "", &postgres.FatalError{
				Reason: fmt.Sprintf("RELAY_SHARDS cannot split table %s by %q: the column is not jsonb, so one value that PostgreSQL cannot parse would stop every shard",
					o.Table, name),
				Remedy: "store the record key in a column of its own, or change the type to jsonb",
			}
		}

		keys = append(keys, TextSQL(prefix+postgres.Ident(info.Columns[at].Name), info.Columns[at].TypeOID, path))
	}

	if len(keys) == 0 {
		return "", &postgres.FatalError{
			Reason: fmt.Sprintf("RELAY_SHARDS splits a table by its record key, and %s has none", o.Table),
			Remedy: "set OUTBOX_COLUMN_AGGREGATE_ID or OUTBOX_COLUMN_PARTITION_KEY",
		}
	}

	return "COALESCE(" + strings.Join(keys, ", ") + ")", nil
}

// WithShardKey returns info for a table that was split by the stored expression, which is empty without shards. If
// the table has gained its partition key column since, the shards keep their rows.
func (o *Outbox) WithShardKey(info Info, stored string) Info {
	info.ShardedByAggregateID = true
	key, err := o.ShardKeySQL(info)
	at, _ := decoder.Locate(info.Columns, o.Columns.PartitionKey)
	info.ShardedByAggregateID = at >= 0 && err == nil && key == stored
	return info
}

// UnshardedKeyError is for a row whose partition key differs from the aggregate id by which the table is split.
// Other shards can have rows with that key, so no shard can publish it in order.
func (o *Outbox) UnshardedKeyError(row string) error {
	return &postgres.FatalError{
		Reason: fmt.Sprintf("row %s has a record key in %q, but table %s was sharded without that column", row, o.Columns.PartitionKey, o.Table),
		Remedy: fmt.Sprintf("to shard by that key, run %s and then %s %d; to ignore the column, set OUTBOX_COLUMN_PARTITION_KEY=-",
			o.Command("reshard 1 --from-table"), o.Command("reshard"), o.Shard.Count),
	}
}

// outputFunctions replace casts to text that a row filter does not allow.
var outputFunctions = map[uint32]string{
	pgtype.UUIDOID: "uuid_out", pgtype.Int8OID: "int8out", pgtype.Int4OID: "int4out", pgtype.Int2OID: "int2out", pgtype.NumericOID: "numeric_out",
}

// TextSQL returns an expression of type text for a column, or for a field of a jsonb column.
func TextSQL(column string, oid uint32, path []string) string {
	if path != nil {
		for i := range path {
			path[i] = postgres.Literal(path[i])
		}
		return fmt.Sprintf("%s #>> ARRAY[%s]", column, strings.Join(path, ", "))
	}

	if output, ok := outputFunctions[oid]; ok {
		return fmt.Sprintf("textin(%s(%s))", output, column)
	}
	return column + "::text"
}

// restrictToShard adds the shard's condition to the row filter, which every query for pending rows
// applies.
func (o *Outbox) restrictToShard(ctx context.Context, conn *pgx.Conn, info *Info) error {
	if o.Shard.Whole() {
		return nil
	}

	if at, _ := decoder.Locate(info.Columns, o.Columns.PartitionKey); at >= 0 && info.can.use {
		stored, err := o.readShardKey(ctx, conn, *info)
		if err != nil {
			return err
		}
		*info = o.WithShardKey(*info, stored)
	}

	key, err := o.ShardKeySQL(*info)
	if err != nil {
		return err
	}
	if info.Definition.Filter != "" {
		info.Definition.Filter += " AND "
	}

	info.Definition.Filter += o.Shard.OwnsSQL(key)
	info.Definition.verified = new(atomic.Pointer[string])
	return nil
}

// readShardKey returns the expression by which the table was split, or "" if none is stored or readable.
func (o *Outbox) readShardKey(ctx context.Context, conn *pgx.Conn, info Info) (string, error) {
	var sharding struct{ Key string }
	stateTable := pgx.Identifier{o.Table.Schema, StateTableName}.Sanitize()
	err := postgres.NewBatch(conn).Query(ctx, shardrow.SQL(stateTable), o.Table.Name, info.TableOID).Scan(&sharding)
	if err != nil && !errors.Is(err, pgx.ErrNoRows) && !postgres.IsUnreadable(err) {
		return "", fmt.Errorf("read the shard count from %s: %w", stateTable, err)
	}
	return sharding.Key, nil
}

// HasShardFilter reports whether a publication's row filter is the one that info describes. PostgreSQL
// prints a filter in its own style, so the server compares the parse trees: SELECT DISTINCT can be
// ordered only by an expression that it selects. The query needs no privilege on the table.
func (o *Outbox) HasShardFilter(ctx context.Context, conn *pgx.Conn, info Info, filter string) (bool, error) {
	if filter == "" {
		return false, nil
	}

	if last := info.Definition.verified.Load(); filter == info.Definition.Filter || last != nil && filter == *last {
		return true, nil
	}

	_, err := postgres.QuerySimple(ctx, conn.PgConn(), fmt.Sprintf(
		"/* walrelay:same-filter */ SELECT DISTINCT (%s) IS TRUE FROM (SELECT (NULL::%s).*) t WHERE false ORDER BY (%s) IS TRUE",
		info.Definition.Filter, o.Table.SQL(), filter))
	switch {
	case postgres.HasCode(err, pgerrcode.InvalidColumnReference):
		return false, nil
	case err != nil:
		return false, fmt.Errorf("compare the row filter of shard %v: %w", o.Shard, err)
	}

	info.Definition.verified.Store(&filter)
	return true, nil
}

// CheckRowFilters returns a ModeError if the server is too old to stream a shard.
func (o *Outbox) CheckRowFilters(info Info) error {
	if o.Shard.Whole() || info.Version >= 150000 {
		return nil
	}

	return &postgres.ModeError{
		Cause:  postgres.CausePublication,
		Reason: "streaming with RELAY_SHARDS needs publications with row filters, which PostgreSQL 14 lacks",
		Remedy: "set RELAY_MODE=polling, or upgrade to PostgreSQL 15 or later (polling misses rows that the application deletes)",
	}
}
