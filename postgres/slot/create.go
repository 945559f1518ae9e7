package slot

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

const (
	// createTimeout bounds the creation of a slot, which waits for every running write transaction
	// in the cluster.
	createTimeout = 30 * time.Second

	// cleanupTimeout bounds the cancellation of a slot creation.
	cleanupTimeout = 5 * time.Second

	// Once the caller's context has ended, an unresponsive server must not delay a shutdown, so the
	// cancellation gets less time. A temporary slot gets the least: its pool stops only after the
	// relays have, and PostgreSQL drops the slot anyway once it notices the closed connection.
	stopGrace          = 1500 * time.Millisecond
	temporaryStopGrace = 500 * time.Millisecond

	cancelInterval = 100 * time.Millisecond // between two requests to cancel one statement

	writerPoll = 100 * time.Millisecond // between two checks for running transactions
)

// Create issues CREATE_REPLICATION_SLOT. snapshot and option give the same snapshot action in the
// old keyword syntax and in the option syntax, which failover slots require.
func (m *Manager) Create(ctx context.Context, sql *pgx.Conn, repl *pgconn.PgConn, info table.Info, snapshot, option string) error {
	cleanupCtx, stop := cancelOnTimeout(ctx, repl, stopGrace, m.Log)
	defer stop()

	createCtx, done := context.WithTimeout(cleanupCtx, 2*createTimeout)
	defer done()

	if m.Failover && info.Version >= 170000 {
		snapshot = fmt.Sprintf("(SNAPSHOT '%s', FAILOVER true)", option)
	}

	m.Log.Info("creating slot; this waits for running write transactions", "slot", m.Names.Slot())
	if _, err := postgres.QuerySimple(createCtx, repl, fmt.Sprintf(`CREATE_REPLICATION_SLOT "%s" LOGICAL pgoutput %s`, m.Names.Slot(), snapshot)); err != nil {
		if ctx.Err() != nil { // the caller cancelled the statement, so do not look for a transaction to blame
			return fmt.Errorf("create slot %q: %w", m.Names.Slot(), err)
		}
		return m.slotError(createCtx, sql, err)
	}

	return nil
}

// UndoCreate drops the slot that Create has just made, through the same connection. Nobody has read
// that slot, so it needs none of the checks of Apply.
func (m *Manager) UndoCreate(ctx context.Context, repl *pgconn.PgConn, reason string) error {
	if _, err := postgres.QuerySimple(ctx, repl, fmt.Sprintf(`DROP_REPLICATION_SLOT "%s"`, m.Names.Slot())); err != nil {
		return fmt.Errorf("drop slot %q: %w", m.Names.Slot(), err)
	}
	m.Log.Info("slot dropped", "slot", m.Names.Slot(), "reason", reason)
	return nil
}

// WakePrefix begins the name of a temporary slot that only wakes pooled tables.
const WakePrefix = DefaultName + "_wake_"

// IsWake reports whether a slot is named WakePrefix and 16 hexadecimal digits.
func IsWake(name string) bool {
	id, found := strings.CutPrefix(name, WakePrefix)
	return found && len(id) == 16 && strings.Trim(id, "0123456789abcdef") == ""
}

// CreateTemporary creates a slot that PostgreSQL drops when the connection closes.
func CreateTemporary(ctx context.Context, repl *pgconn.PgConn, name string, log *slog.Logger) error {
	cleanupCtx, stop := cancelOnTimeout(ctx, repl, temporaryStopGrace, log)
	defer stop()

	sql := fmt.Sprintf(`CREATE_REPLICATION_SLOT "%s" TEMPORARY LOGICAL pgoutput NOEXPORT_SNAPSHOT`, name)
	if _, err := postgres.QuerySimple(cleanupCtx, repl, sql); err != nil {
		return fmt.Errorf("create a temporary slot, which waits for running write transactions: %w", err)
	}
	return nil
}

// cancelOnTimeout cancels the connection's statement after createTimeout or when ctx ends. Closing
// the connection is not enough: the walsender would keep waiting and leave a slot behind, and it
// ignores statement_timeout. Run the statement with cleanupCtx, which ends grace after ctx.
//
// A cancel request that arrives before the statement has no effect, so it is repeated until stop is
// called. Once stop returns, no request can hit the next statement.
func cancelOnTimeout(ctx context.Context, repl *pgconn.PgConn, grace time.Duration, log *slog.Logger) (cleanupCtx context.Context, stop func()) {
	cleanupCtx, release := timing.WithGracePeriod(ctx, grace)
	running, end := context.WithCancel(context.WithoutCancel(ctx))
	ended := make(chan struct{})
	go func() {
		defer close(ended)

		late := time.NewTimer(createTimeout)
		defer late.Stop()

		select {
		case <-running.Done():
		case <-ctx.Done():
		case <-late.C:
		}

		limit, done := context.WithTimeout(cleanupCtx, cleanupTimeout)
		defer done()

		for running.Err() == nil && limit.Err() == nil {
			if err := repl.CancelRequest(limit); err != nil && running.Err() == nil {
				log.Warn("could not cancel the creation of the slot", "error", err)
			}
			_ = timing.Sleep(running, cancelInterval)
		}
	}()

	return cleanupCtx, func() {
		end()
		<-ended
		release()
	}
}

// freeSlotAdvice names no slot to drop: an inactive one may belong to a standby that is restarting.
const freeSlotAdvice = "raise max_replication_slots, or ask the owners of the slots in pg_replication_slots whether one is no longer needed"

// slotError explains why the slot could not be created.
func (m *Manager) slotError(ctx context.Context, sql *pgx.Conn, err error) error {
	switch {
	case postgres.HasCode(err, pgerrcode.ConfigurationLimitExceeded):
		return &postgres.ModeError{
			Cause:  postgres.CauseNoSlot,
			Reason: "every replication slot of the server is in use",
			Remedy: freeSlotAdvice,
			Err:    err,
		}
	case postgres.HasCode(err, pgerrcode.SyntaxError):
		return postgres.ReplicationCommandError(m.Outbox.Database, err)
	case postgres.HasCode(err, pgerrcode.InsufficientPrivilege):
		return postgres.NoReplicationError(m.Outbox.Database.User, err)
	case postgres.HasCode(err, pgerrcode.QueryCanceled):
		return fmt.Errorf("slot %q could not be created within %v (%w): it waits for %s", m.Names.Slot(), createTimeout, err, blocker(ctx, sql))
	}

	return fmt.Errorf("create slot %q: %w", m.Names.Slot(), err)
}

// AwaitWriters waits for all currently running write transactions to end, and fails if that takes long.
func (m *Manager) AwaitWriters(ctx context.Context, sql *pgx.Conn) error {
	writers, err := FindOpenWriters(ctx, sql)
	if err != nil {
		return err
	}

	ended, err := writers.await(ctx)
	if err != nil {
		return err
	}
	if !ended {
		return fmt.Errorf("slot %q is not ready: a transaction whose rows it may lack has not ended within %v: %s",
			m.Names.Slot(), createTimeout, blocker(ctx, sql))
	}
	return nil
}

// OpenWriters stands for the write transactions that were running at some moment.
type OpenWriters struct {
	conn  *pgx.Conn
	bound uint64 // above all their ids
}

// FindOpenWriters allocates a transaction id as the upper bound of the running write transactions. A snapshot's
// xmax would not do: it follows the last completed transaction, and running ones can have higher ids.
func FindOpenWriters(ctx context.Context, conn *pgx.Conn) (OpenWriters, error) {
	bound, err := readXID(ctx, conn, "pg_current_xact_id()")
	return OpenWriters{conn: conn, bound: bound}, err
}

// Ended reports whether all of the transactions have ended.
func (w OpenWriters) Ended(ctx context.Context) (bool, error) {
	oldest, err := readXID(ctx, w.conn, "pg_snapshot_xmin(pg_current_snapshot())")
	return oldest > w.bound, err
}

// await reports whether all of the transactions end within createTimeout.
func (w OpenWriters) await(ctx context.Context) (bool, error) {
	for deadline := time.Now().Add(createTimeout); ; {
		ended, err := w.Ended(ctx)
		if err != nil {
			return false, err
		}
		if ended || time.Now().After(deadline) {
			return ended, nil
		}

		if err := timing.Sleep(ctx, writerPoll); err != nil {
			return false, err
		}
	}
}

func readXID(ctx context.Context, conn *pgx.Conn, expression string) (xid uint64, err error) {
	var text string
	if err := postgres.Prepared(ctx, conn, "/* walrelay:running */ SELECT "+expression+"::text").Scan(&text); err != nil {
		return 0, fmt.Errorf("check for running transactions: %w", err)
	}
	_, err = fmt.Sscan(text, &xid)
	return xid, err
}
