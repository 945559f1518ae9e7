package pgfake

import (
	"hash/crc32"
	"regexp"
	"strconv"

	"github.com/jackc/pgx/v5/pgtype"
)

// handleShards registers the statement that reads Config.Shards. Only polling is modelled for
// shards, and their count never changes.
func (s *Server) handleShards() {
	s.Handle(Statement{Match: Tagged("settings-write"), Run: func(*Call) ([][]any, error) { return nil, nil }}) // only walrelay reshard reads them
	s.Handle(Statement{
		Match: Tagged("shards"), Params: []uint32{pgtype.TextOID, pgtype.OIDOID}, Columns: []Column{{"sharding", pgtype.JSONOID}},
		Run: func(*Call) ([][]any, error) {
			if s.cfg.Shards < 2 {
				return nil, nil
			}
			return [][]any{{map[string]any{"count": s.cfg.Shards, "key": `COALESCE("partition_key"::text, "aggregate_id"::text)`}}}, nil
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
	return func(key string) bool { return crc32.ChecksumIEEE([]byte(key))%uint32(count) == uint32(remainder) }
}
