// Package leader elects the one relay that may publish an outbox table, using an advisory lock.
package leader

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/shard"
)

// retryInterval is how often a standby tries the lock. It never waits inside SQL, because a waiting
// pg_advisory_lock holds back the xmin horizon of the database.
const retryInterval = time.Second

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
	// OnRequest, if set, is called periodically while a standby waits for a leader that holds Request.
	OnRequest func()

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
	rows, err := postgres.QuerySimple(ctx, l.conn, l.limitSQL()+fmt.Sprintf("/* walrelay:lock */ SELECT %s, pg_backend_pid()", l.acquireSQL()))
	l.limited = err == nil
	if err == nil && len(rows) == 1 {
		acquired = rows[0][0] == "t"
		_, err = fmt.Sscan(rows[0][1], &l.pid)
	}
	if err != nil {
		return false, fmt.Errorf("acquire the advisory lock: %w", err)
	}
	return acquired, nil
}

// limitSQL returns the statements that apply IdleTimeout, unless they have run already.
func (l *Lock) limitSQL() string {
	if l.limited {
		return ""
	}
	return fmt.Sprintf("SET idle_session_timeout = %d; SET idle_in_transaction_session_timeout = %[1]d; ", IdleTimeout.Milliseconds())
}

// IsFree reports whether no other connection holds the lock. It takes and releases the lock in one
// statement, so a client that hangs cannot keep it.
func (l *Lock) IsFree(ctx context.Context) (bool, error) {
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
	return l.standBy(ctx, l.IsFree, onStandby)
}

func (l *Lock) standBy(ctx context.Context, try func(context.Context) (bool, error), onStandby func()) error {
	for attempt := 1; ; attempt++ {
		if done, err := try(ctx); done || err != nil {
			return err
		}
		if attempt == 1 {
			onStandby()
		}
		if attempt%int(RequestInterval/retryInterval) == 0 {
			if err := l.checkRequest(ctx); err != nil {
				return err
			}
		}
		if err := postgres.Sleep(ctx, retryInterval); err != nil {
			return err
		}
	}
}

// PID identifies the backend that holds the lock. Through a proxy it differs from PgConn.PID.
func (l *Lock) PID() uint32 { return l.pid }

// Verify returns an error if the connection, and thus the acquired lock, is lost. It also resets
// the connection's idle_session_timeout.
func (l *Lock) Verify(ctx context.Context) error { return postgres.Ping(ctx, l.conn) }

// Hold keeps the acquired lock alive while work waits for other connections or for Kafka, and
// cancels work if the lock is lost. postgres.KeepAlive describes how work may use the connection.
func (l *Lock) Hold(ctx context.Context, work func(context.Context) error) error {
	return postgres.KeepAlive(ctx, l.conn, IdleTimeout/3, work)
}

// Release releases the lock and leaves the connection open.
func (l *Lock) Release(ctx context.Context) error {
	if _, err := postgres.QuerySimple(ctx, l.conn, "/* walrelay:unlock */ SELECT "+l.releaseSQL()); err != nil {
		return fmt.Errorf("release the advisory lock: %w", err)
	}
	return nil
}

// IsHeld reports whether any relay holds the advisory lock. It is briefly free between sessions.
func IsHeld(ctx context.Context, conn *pgx.Conn, tableOID uint32) (held bool, err error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	// pg_locks splits a bigint key into classid and objid, with objsubid 1.
	err = conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_locks l JOIN pg_database d ON d.oid = l.database
WHERE d.datname = current_database() AND l.locktype = 'advisory' AND l.objsubid = 1 AND l.granted
  AND l.classid::bigint << 32 | l.objid::bigint = $1)`, key(tableOID)).Scan(&held)
	if err != nil {
		return false, fmt.Errorf("check for an active relay: %w", err)
	}
	return held, nil
}

// LockedTable returns the table, other than except, whose lock the backend holds, or "".
func LockedTable(ctx context.Context, conn *pgx.Conn, pid int32, except uint32) (table string, err error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	err = conn.QueryRow(ctx, `/* walrelay:led-by */
SELECT coalesce(min(n.nspname || '.' || c.relname), '') FROM pg_locks l `+
		`JOIN pg_class c ON c.oid::bigint = (l.classid::bigint << 32 | l.objid::bigint) >> 16 & 4294967295
JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE l.pid = $1 AND l.locktype = 'advisory' AND l.objsubid = 1 AND l.classid::bigint >> 16 = $2 AND c.oid <> $3`, pid, int64(namespace), except).Scan(&table)
	if err != nil {
		return "", fmt.Errorf("look up the advisory lock of pid %d: %w", pid, err)
	}
	return table, nil
}
