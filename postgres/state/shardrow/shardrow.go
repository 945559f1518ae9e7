// Package shardrow locates the state.Sharding record. Package table reads it too, because the pending rows of a
// shard depend on its key, and cannot import package state. Users may not rely on this package.
package shardrow

import "fmt"

// Kind is the record's value of walrelay_state.shard.
const Kind = 65792

// SQL returns the query for the record. It takes the name of the outbox, and its OID, which matches a renamed table.
func SQL(stateTable string) string {
	return fmt.Sprintf(`/* walrelay:shards */ SELECT s.snapshot::json FROM %s s, pg_control_system() c
		WHERE s.shard = %d AND (s.outbox = $1 OR s.table_oid = $2 AND s.system_id = c.system_identifier) ORDER BY s.outbox <> $1 LIMIT 1`,
		stateTable, Kind)
}
