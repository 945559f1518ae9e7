package pgfake

import (
	"hash/crc32"
	"regexp"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/postgres/shard"
)

// ShardKey is the expression by which shards divide the table.
type ShardKey struct {
	SQL string            // as the relay writes it
	Of  func(*Row) string // its value
}

var defaultShardKey = ShardKey{`COALESCE("partition_key"::text, "aggregate_id"::text)`, func(r *Row) string {
	if r.PartitionKey != nil {
		return *r.PartitionKey
	}
	return r.AggregateID
}}

// key returns the value of Config.ShardKey.
func (r *row) key() string { return r.shardKey }

// handleShards registers the statement that reads Config.Shards. The count never changes.
func (s *Server) handleShards() {
	s.Handle(Statement{
		Match: Tagged("shards"), Params: []uint32{pgtype.TextOID, pgtype.OIDOID}, Columns: []Column{{"sharding", pgtype.JSONOID}},
		Run: func(*Call) ([][]any, error) {
			if s.cfg.Shards < 2 {
				return nil, nil
			}
			return [][]any{{map[string]any{"count": s.cfg.Shards, "key": s.cfg.ShardKey.SQL}}}, nil
		},
	})
}

var shardCondition = regexp.MustCompile(`COLLATE "C", 0\) % (\d+)\) = (\d+)`)

// shard returns the statement's condition on the record key. A statement without one sees the rows
// of all shards.
func (c *Call) shard() (owns func(key string) bool) {
	m := shardCondition.FindStringSubmatch(c.SQL)
	if m == nil {
		return func(string) bool { return true }
	}
	count, _ := strconv.Atoi(m[1]) // the pattern admits only digits
	remainder, _ := strconv.Atoi(m[2])
	return func(key string) bool { return ShardOf(key, count).Index == remainder+1 }
}

// inShard returns the rows that meet the statement's condition on the record key.
func (c *Call) inShard(rows []*row) []*row {
	owns := c.shard()
	return slices.DeleteFunc(slices.Clone(rows), func(r *row) bool { return !owns(r.key()) })
}

// ShardOf returns the shard of a record key. The hash differs from PostgreSQL's.
func ShardOf(key string, count int) shard.ID {
	if count < 2 {
		return shard.ID{}
	}
	return shard.ID{Index: 1 + int(crc32.ChecksumIEEE([]byte(key))%uint32(count)), Count: count}
}

var shardSuffix = regexp.MustCompile(`[_/](\d+)of(\d+)$`)

// shardNamed returns the shard of a slot or of a value of walrelay_state.outbox.
func shardNamed(name string) (id shard.ID) {
	if m := shardSuffix.FindStringSubmatch(name); m != nil {
		id.Index, _ = strconv.Atoi(m[1]) // the pattern admits only digits
		id.Count, _ = strconv.Atoi(m[2])
	}
	return id
}

// stateOwner returns the shard whose rows of walrelay_state the first argument names.
func (c *Call) stateOwner() (shard.ID, error) {
	var name string
	err := c.Scan(0, &name)
	return shardNamed(name), err
}

// streams reports whether a row passes the publication of the slot's shard.
func (sl *slot) streams(r *row) bool {
	return r.streamed && ShardOf(r.key(), sl.shard.Count) == sl.shard
}
