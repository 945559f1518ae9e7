// Package shard identifies the parts into which RELAY_SHARDS splits an outbox table. Its names and
// its hash are stored in PostgreSQL and Kafka, so they must never change. Users may not rely on this package.
package shard

import (
	"fmt"
	"hash/crc32"
	"strings"
)

// MaxCount is the largest number of shards of one table.
const MaxCount = 64

// ID is shard Index of Count, numbered from 1. The zero value is the whole table.
type ID struct{ Index, Count int }

// All returns the shards of a table. If count is below 2, that is the whole table.
func All(count int) []ID {
	if count < 2 {
		return []ID{{}}
	}

	all := make([]ID, count)
	for i := range all {
		all[i] = ID{i + 1, count}
	}
	return all
}

// Whole reports whether id stands for the whole table.
func (id ID) Whole() bool { return id.Count == 0 }

// First reports whether this shard does the work that is needed once per table.
func (id ID) First() bool { return id.Index <= 1 }

// String returns a label such as "2/4", or "" for the whole table.
func (id ID) String() string {
	if id.Whole() {
		return ""
	}
	return fmt.Sprintf("%d/%d", id.Index, id.Count)
}

// Suffix returns the separator followed by a tag such as "2of4", or "" for the whole table.
func (id ID) Suffix(separator string) string {
	if id.Whole() {
		return ""
	}
	return fmt.Sprintf("%s%dof%d", separator, id.Index, id.Count)
}

// Name derives the name of the shard's slot or publication from that of the table's.
func (id ID) Name(base string) string {
	const limit = 63 // bytes in a PostgreSQL identifier
	suffix := id.Suffix("_")
	if id.Whole() || len(base)+len(suffix) <= limit {
		return base + suffix
	}

	suffix = fmt.Sprintf("_%08x%s", crc32.ChecksumIEEE([]byte(base)), suffix)
	return strings.ToValidUTF8(base[:limit-len(suffix)], "") + suffix
}

// OwnsSQL returns the SQL condition that a key, an expression of type text, belongs to the shard.
// NULL belongs to the first shard.
//
// Hash partitioning uses the same function, so it is stable across PostgreSQL releases. COALESCE
// also keeps the planner from expecting so few matches that it would sort the whole backlog.
func (id ID) OwnsSQL(key string) string {
	return fmt.Sprintf(`COALESCE(abs(hashtextextended(%s COLLATE "C", 0) %% %d) = %d, %t)`, key, id.Count, id.Index-1, id.First())
}
