package leader

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/postgres"
	"walrelay/postgres/shard"
)

// The leader of a shard holds the shard's key exclusively and the table's key in shared mode. That
// excludes an unsharded relay of any release, and walrelay reshard, which take the table's key
// exclusively.

// reshardID stands for the lock that walrelay reshard holds while it runs. No shard has this count.
var reshardID = shard.ID{Index: 0xff, Count: 0xff}

func shardKey(tableOID uint32, id shard.ID) int64 { return key(tableOID) | int64(id.Count<<8|id.Index) }

// NewReshard returns the lock that walrelay reshard holds while it runs. It excludes no relay.
func NewReshard(conn *pgconn.PgConn, tableOID uint32) *Lock {
	return &Lock{conn: conn, key: shardKey(tableOID, reshardID)}
}

// acquireSQL returns an expression that takes all keys of the lock or none, and reports which.
func (l *Lock) acquireSQL() string {
	own := fmt.Sprintf("pg_try_advisory_lock(%d)", l.key)
	if l.shared == 0 {
		return own
	}
	return fmt.Sprintf("CASE WHEN NOT %s THEN false WHEN pg_try_advisory_lock_shared(%d) THEN true ELSE NOT pg_advisory_unlock(%d) END", own, l.shared, l.key)
}

func (l *Lock) releaseSQL() string {
	own := fmt.Sprintf("pg_advisory_unlock(%d)", l.key)
	if l.shared == 0 {
		return own
	}
	return fmt.Sprintf("%s AND pg_advisory_unlock_shared(%d)", own, l.shared)
}

// Holders lists the locks of a table that are taken.
type Holders struct {
	Shards  map[shard.ID]bool // those with a leader; the zero ID is an unsharded relay
	Reshard bool              // walrelay reshard is running
}

// ReadHolders returns the locks of a table that are taken. Each is briefly free between sessions.
func ReadHolders(ctx context.Context, conn *pgx.Conn, tableOID uint32) (Holders, error) {
	rows := postgres.Prepared(ctx, conn, `/* walrelay:lock-holders */
		SELECT l.objid::bigint & 255, l.objid::bigint >> 8 & 255 FROM pg_locks l
		WHERE l.database = (pg_get_object_address('database', ARRAY[current_database()::text], '{}')).objid
			AND l.locktype = 'advisory' AND l.objsubid = 1 AND l.granted AND l.mode = 'ExclusiveLock'
			AND (l.classid::bigint << 32 | l.objid::bigint) >> 16 = $1`, key(tableOID)>>16)
	ids, err := postgres.Collect(rows, pgx.RowToStructByPos[shard.ID])
	if err != nil {
		return Holders{}, fmt.Errorf("check for active relays: %w", err)
	}

	h := Holders{Shards: make(map[shard.ID]bool)}
	for _, id := range ids {
		if id == reshardID {
			h.Reshard = true
		} else {
			h.Shards[id] = true
		}
	}

	return h, nil
}

// Describe returns the database session of a leader of the table or of one of its shards, or "" if there is none.
func Describe(ctx context.Context, conn *pgx.Conn, tableOID uint32) (session string, err error) {
	err = postgres.Query(ctx, conn, `/* walrelay:leader-session */
SELECT coalesce(min('PostgreSQL pid ' || l.pid || coalesce(', role ' || a.usename, '') || coalesce(', from ' || host(a.client_addr), '')), '')
FROM pg_locks l LEFT JOIN pg_stat_activity a USING (pid)
WHERE l.database = (pg_get_object_address('database', ARRAY[current_database()::text], '{}')).objid
  AND l.locktype = 'advisory' AND l.objsubid = 1 AND l.granted AND l.mode = 'ExclusiveLock'
  AND (l.classid::bigint << 32 | l.objid::bigint) >> 16 = $1`, key(tableOID)>>16).Scan(&session)
	if postgres.IsPermissionDenied(err) { // the leader of a shard also holds the table's key
		if free, err := New(conn.PgConn(), tableOID, shard.ID{}).isFree(ctx); free || err != nil {
			return "", err
		}
		return "a session that this role may not see", nil
	}
	if err != nil {
		return "", fmt.Errorf("check for active relays: %w", err)
	}
	return session, nil
}

// IsLed reports whether a shard has a leader. If the role may not read the locks, it tests the shard's lock instead.
func IsLed(ctx context.Context, conn *pgx.Conn, tableOID uint32, id shard.ID) (bool, error) {
	holders, err := ReadHolders(ctx, conn, tableOID)
	if postgres.IsPermissionDenied(err) {
		free, err := New(conn.PgConn(), tableOID, id).isFree(ctx)
		return !free, err
	}
	return holders.Shards[id], err
}
