// Package leader elects the one relay that may publish an outbox table, using an advisory lock.
// Users may not rely on this package.
package leader

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/postgres"
	"walrelay/postgres/shard"
)

// RetryInterval is how often a standby tries the lock. It never waits inside SQL, because a waiting
// pg_advisory_lock holds back the xmin horizon of the database.
const RetryInterval = time.Second

// IdleTimeout is how long the connection of a lock may be silent before the server closes it. It
// bounds the takeover from a leader that hangs. While streaming, wal_sender_timeout applies instead.
const IdleTimeout = 15 * time.Second

// namespace separates the relay's keys from those of applications ("wr" in ASCII).
const namespace = 0x7772

// key returns the advisory lock key of a table. It must never change, so that relays of different
// releases exclude each other. Its low 16 bits identify a shard; see shardKey.
func key(tableOID uint32) int64 { return namespace<<48 | int64(tableOID)<<16 }

// Lock is the session-level advisory lock of one outbox table on one connection. Closing the
// connection releases it.
type Lock struct {
	// OnRequest, if set, is called every second while a standby waits for a leader that requests a
	// takeover. It reports whether this relay is a candidate, and must not block.
	OnRequest func() bool

	// OnHeld, if set, is called each time a standby finds the lock held. It must not block.
	OnHeld func()

	limited bool // IdleTimeout is set on conn

	conn *pgconn.PgConn
	key  int64
	pid  uint32

	shared int64 // the key of the whole table if key is that of a shard, and otherwise 0
}

// New returns a lock that is not acquired yet. conn may be a replication connection.
func New(conn *pgconn.PgConn, tableOID uint32, id shard.ID) *Lock {
	l := &Lock{conn: conn, key: shardKey(tableOID, id)}
	if !id.Whole() {
		l.shared = key(tableOID)
	}
	return l
}

// TryAcquire takes the lock unless another connection holds it. Either way, the connection is
// subject to IdleTimeout from then on.
func (l *Lock) TryAcquire(ctx context.Context) (acquired bool, err error) {
	sql := fmt.Sprintf("/* walrelay:lock */ SELECT %s, pg_backend_pid()", l.acquireSQL())
	if !l.limited {
		sql = limitSQL(IdleTimeout) + sql
	}

	rows, err := postgres.QuerySimple(ctx, l.conn, sql)
	l.limited = err == nil
	if err != nil {
		return false, fmt.Errorf("acquire the advisory lock: %w", err)
	}
	if len(rows) == 1 {
		acquired = rows[0][0] == "t"
		_, err = fmt.Sscan(rows[0][1], &l.pid)
		if err != nil {
			return false, fmt.Errorf("acquire the advisory lock: %w", err)
		}
	}

	return acquired, nil
}

// limitSQL returns the statements that close a connection after idle, or never if that is 0.
func limitSQL(idle time.Duration) string {
	return fmt.Sprintf("SET idle_session_timeout = %d; SET idle_in_transaction_session_timeout = %[1]d; ", idle.Milliseconds())
}

// isFree reports whether no other connection holds the lock. It takes and releases the lock in one
// statement, so a client that hangs cannot keep it.
func (l *Lock) isFree(ctx context.Context) (bool, error) {
	rows, err := postgres.QuerySimple(ctx, l.conn, fmt.Sprintf("/* walrelay:free */ SELECT CASE WHEN %s THEN %s ELSE false END", l.acquireSQL(), l.releaseSQL()))
	if err != nil {
		return false, fmt.Errorf("test the advisory lock: %w", err)
	}
	return len(rows) == 1 && rows[0][0] == "t", nil
}

// Acquire waits for the lock. It calls onStandby once if the first attempt fails.
func (l *Lock) Acquire(ctx context.Context, onStandby func()) error {
	return l.standBy(ctx, l.TryAcquire, onStandby)
}

// AwaitFree is like Acquire, but leaves the lock to be taken on another connection.
func (l *Lock) AwaitFree(ctx context.Context, onStandby func()) error {
	return l.standBy(ctx, l.isFree, onStandby)
}

func (l *Lock) standBy(ctx context.Context, try func(context.Context) (bool, error), onStandby func()) error {
	for attempt, requested := 1, false; ; attempt++ {
		done, err := try(ctx)
		if err != nil {
			return err
		}
		if done {
			return nil
		}

		if attempt == 1 {
			onStandby()
		}
		if l.OnHeld != nil {
			l.OnHeld()
		}

		if l.OnRequest != nil && (requested || attempt%requestAttempts == 0) {
			free, err := l.signal(requestNamespace).isFree(ctx)
			if err != nil {
				return err
			}
			requested = !free
		}

		if err := l.awaitRetry(ctx, requested && l.OnRequest()); err != nil {
			return err
		}
	}
}

// PID identifies the backend that holds the lock. Through a proxy it differs from PgConn.PID.
func (l *Lock) PID() uint32 { return l.pid }

// Verify returns an error if the connection, and thus the acquired lock, is lost. It also resets
// the connection's idle_session_timeout.
func (l *Lock) Verify(ctx context.Context) error { return postgres.Ping(ctx, l.conn) }

// Release releases the lock and leaves the connection open.
func (l *Lock) Release(ctx context.Context) error {
	if _, err := postgres.QuerySimple(ctx, l.conn, "/* walrelay:unlock */ SELECT "+l.releaseSQL()); err != nil {
		return fmt.Errorf("release the advisory lock: %w", err)
	}
	return nil
}

// IsHeld reports whether the table or any of its shards has a leader.
func IsHeld(ctx context.Context, conn *pgx.Conn, tableOID uint32) (bool, error) {
	holders, err := ReadHolders(ctx, conn, tableOID)
	return len(holders.Shards) > 0, err
}

// HoldsSQL returns the SQL condition that a backend holds an advisory lock.
func HoldsSQL(pid int32) string {
	return fmt.Sprintf("EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND granted AND pid = %d)", pid)
}

// LedTables returns the OIDs of the database's unsharded tables that have a leader.
func LedTables(ctx context.Context, conn *pgx.Conn) (map[uint32]bool, error) {
	var oid uint32
	led := make(map[uint32]bool)
	err := postgres.Prepared(ctx, conn, `/* walrelay:led-tables */
SELECT ((classid::bigint << 32 | objid::bigint) >> 16 & 4294967295)::oid FROM pg_locks
WHERE locktype = 'advisory' AND objsubid = 1 AND granted AND mode = 'ExclusiveLock' AND classid::bigint >> 16 = $1 AND objid::bigint & 65535 = 0
  AND database = (SELECT oid FROM pg_database WHERE datname = current_database())`, int64(namespace)).
		ForEach([]any{&oid}, func() error { led[oid] = true; return nil })
	if err != nil {
		return nil, fmt.Errorf("list the tables that have a leader: %w", err)
	}
	return led, nil
}

// LockedTable returns the table, other than except, whose lock the backend holds, or "".
func LockedTable(ctx context.Context, conn *pgx.Conn, pid int32, except uint32) (table string, err error) {
	err = postgres.Prepared(ctx, conn, `/* walrelay:led-by */
SELECT coalesce(min(n.nspname || '.' || c.relname), '') FROM pg_locks l `+
		`JOIN pg_class c ON c.oid::bigint = (l.classid::bigint << 32 | l.objid::bigint) >> 16 & 4294967295
JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE l.pid = $1 AND l.locktype = 'advisory' AND l.objsubid = 1 AND l.classid::bigint >> 16 = $2 AND c.oid <> $3`, pid, int64(namespace), except).Scan(&table)
	if err != nil {
		return "", fmt.Errorf("look up the advisory lock of pid %d: %w", pid, err)
	}
	return table, nil
}
