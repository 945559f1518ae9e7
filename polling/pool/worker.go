package pool

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/statement"
	"walrelay/postgres/table"
	"walrelay/sink"
	"walrelay/sink/clusterid"
)

const (
	minReconnectDelay = 50 * time.Millisecond
	maxReconnectDelay = 5 * time.Second

	// inFlightPing is how long the connection may be silent while records wait for Kafka. If it has been
	// closed, a standby can take over within a second, and they must not be sent after that.
	inFlightPing = 200 * time.Millisecond
)

// worker grants turns on its connection and producer, in the order of its scheduler. Between turns it
// keeps the connection alive and receives its notifications.
type worker struct {
	pool     *Pool
	kafka    *sink.Shared
	cluster  clusterid.Watcher // of kafka
	log      *slog.Logger
	tables   atomic.Int64
	holder   atomic.Pointer[Table] // nil between turns
	failure  atomic.Pointer[error] // why the last attempt to connect failed; nil if it succeeded
	returned chan struct{}         // receives the end of a turn
	awaiting atomic.Int64          // bytes of the batches that wait for Kafka

	mu struct {
		sync.Mutex
		members   []*Table
		scheduler scheduler
		interrupt context.CancelFunc  // ends the current or last idle wait
		listeners map[string][]*Table // by channel

		busy      *connection // nil unless a turn or a ping uses it
		busySince time.Time
	}
}

// connection is a worker's connection. Its loss releases the advisory locks of all sessions on it.
type connection struct {
	*pgx.Conn
	lease leader.Lease  // of all those locks
	lost  chan struct{} // closed after the connection

	// heldUntil is the last time at which the locks were known to be held, or zero if the lease had
	// expired by then. It is set before lost is closed.
	heldUntil time.Time
}

func newWorker(p *Pool, log *slog.Logger) *worker {
	w := &worker{pool: p, log: log, returned: make(chan struct{}, 1)}
	w.mu.interrupt = func() {}
	w.mu.listeners = make(map[string][]*Table)
	return w
}

func (w *worker) add(t *Table) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.mu.members = append(w.mu.members, t)
	w.tables.Add(1)
	w.mu.interrupt()
}

func (w *worker) remove(t *Table) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.mu.members = slices.DeleteFunc(w.mu.members, func(other *Table) bool { return other == t })
	w.tables.Add(-1)
}

// run connects once the worker has a table, and reconnects until ctx is cancelled.
func (w *worker) run(ctx context.Context) error {
	for delay := minReconnectDelay; ctx.Err() == nil; {
		if idle, done := w.beginIdle(ctx); w.tables.Load() == 0 {
			w.failure.Store(nil) // no attempt to connect would clear it
			<-idle.Done()
			done()
			continue
		}

		conn, err := w.connect(ctx)
		if err == nil {
			delay = minReconnectDelay
			w.failure.Store(nil)
			err = w.serve(ctx, conn)
			conn.close()
		}

		last := w.failure.Swap(&err)
		if ctx.Err() == nil && (last == nil || (*last).Error() != err.Error()) {
			w.log.Warn("the worker has no connection to PostgreSQL; retrying", "tables", w.tables.Load(), "error", err)
		}

		_ = timing.Sleep(ctx, delay)
		delay = min(2*delay, maxReconnectDelay)
	}
	return nil
}

func (w *worker) connect(ctx context.Context) (_ *connection, err error) {
	conn := &connection{lost: make(chan struct{})}
	db := w.pool.options.Database.Copy()
	db.OnNotification = w.dispatch

	conn.Conn, err = postgres.Connect(ctx, db, leader.IdleTimeout)
	if err == nil {
		statement.Share(conn.Conn)
	}
	return conn, err
}

func (c *connection) close() {
	if c.lease.Valid() {
		c.heldUntil = time.Now()
	}
	c.lease.Revoke()
	postgres.Close(c.PgConn())
	close(c.lost)
}

func (c *connection) isLost() bool {
	select {
	case <-c.lost:
		return true
	default:
		return false
	}
}

// serve returns why the connection is no longer usable.
func (w *worker) serve(ctx context.Context, conn *connection) error {
	var pinged, used time.Time
	for recovered := false; ctx.Err() == nil; {
		due := pinged.Add(leader.PingInterval) // a turn need not run any statement
		if sooner := used.Add(inFlightPing); w.kafka.Outstanding() > 0 && sooner.Before(due) {
			due = sooner
		}

		if !time.Now().Before(due) {
			pinged = time.Now()
			if err := w.ping(ctx, conn); err != nil {
				return err
			}
			used = time.Now()
			continue
		}

		// Nothing is sent until the tables with records in flight have their locks back, so they go first.
		recovered = recovered || w.leaseValid()
		idle, done := w.beginIdle(ctx)
		if !w.grant(conn, recovered) {
			if !recovered {
				due = time.Now().Add(drainPoll)
			}

			err := conn.awaitNotification(idle, due)
			done()
			if err != nil {
				return err
			}
			continue
		}

		done()
		w.awaitReturn()
		if conn.IsClosed() || conn.PgConn().IsBusy() || conn.PgConn().TxStatus() != 'I' {
			return ErrDisconnected
		}
		used = time.Now()
	}
	return ctx.Err()
}

// ping verifies the connection, and with it the advisory locks.
func (w *worker) ping(ctx context.Context, conn *connection) error {
	w.setBusy(conn)
	defer w.setBusy(nil)

	ctx, done := context.WithTimeout(ctx, leader.PingInterval)
	defer done()

	requested := time.Now()
	if err := postgres.Ping(ctx, conn.PgConn()); err != nil {
		return fmt.Errorf("ping PostgreSQL: %w", err)
	}

	conn.lease.Renew(requested, leader.PingInterval, leader.IdleTimeout)
	return nil
}

func (w *worker) setBusy(conn *connection) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.mu.busy = conn
	w.mu.busySince = time.Now()
}

// breakIfBusy fails the connection if one turn of t, or one ping, has used it for longer than limit.
func (w *worker) breakIfBusy(t *Table, limit time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if holder := w.holder.Load(); w.mu.busy != nil && time.Since(w.mu.busySince) >= limit && (holder == t || holder == nil) {
		_ = w.mu.busy.PgConn().Conn().SetDeadline(time.Now()) // it fails only if the connection is closed
	}
}

// beginIdle returns a context that a new table or a request for a turn cancels.
func (w *worker) beginIdle(ctx context.Context) (context.Context, context.CancelFunc) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.mu.interrupt()
	ctx, w.mu.interrupt = context.WithCancel(ctx)
	return ctx, w.mu.interrupt
}

func (c *connection) awaitNotification(ctx context.Context, deadline time.Time) error {
	ctx, done := context.WithDeadline(ctx, deadline)
	defer done()

	if err := c.PgConn().WaitForNotification(ctx); err != nil && (ctx.Err() == nil || c.IsClosed()) {
		return fmt.Errorf("wait for a notification: %w", err)
	}
	return nil
}

// grant starts the next turn, and reports whether a table was waiting. For all, see scheduler.next.
func (w *worker) grant(conn *connection, all bool) bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	t := w.mu.scheduler.next(all)
	if t != nil {
		t.granted <- conn
		w.mu.busy = conn
		w.mu.busySince = time.Now()
	}
	return t != nil
}

// awaitReturn waits for the end of the turn.
func (w *worker) awaitReturn() {
	<-w.returned
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.busy = nil
	w.mu.scheduler.charge(time.Since(w.mu.busySince))
}

func (w *worker) enqueue(t *Table, kind work) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.mu.scheduler.add(t, kind)
	w.mu.interrupt()
}

// withdraw undoes enqueue, even if the turn has been granted meanwhile.
func (w *worker) withdraw(t *Table) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.mu.scheduler.remove(t)
	select {
	case <-t.granted:
		w.returned <- struct{}{}
	default:
	}
}

// listen passes the notifications of a channel to t.
func (w *worker) listen(t *Table, channel string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.listeners[channel] = append(w.mu.listeners[channel], t)
}

// unlisten undoes listen, and reports whether the channel is no longer needed.
func (w *worker) unlisten(t *Table, channel string) (unused bool) {
	w.mu.Lock()
	defer w.mu.Unlock()

	rest := slices.DeleteFunc(w.mu.listeners[channel], func(other *Table) bool { return other == t })
	w.mu.listeners[channel] = rest
	if len(rest) == 0 {
		delete(w.mu.listeners, channel)
	}
	return len(rest) == 0
}

// dispatch runs on whichever goroutine reads the connection.
func (w *worker) dispatch(conn *pgconn.PgConn, n *pgconn.Notification) {
	w.mu.Lock()
	defer w.mu.Unlock()

	for _, t := range w.mu.listeners[n.Channel] {
		t.session.OnNotification(conn, n)
		if table.IsRequest(n) {
			t.requested.Store(true)
		}
		t.wake()
	}
}

// leaseValid is the producer's lease. A request can hold the records of any table, so each table that
// has records in flight must hold its advisory lock.
func (w *worker) leaseValid() bool {
	return !w.anyInFlight(func(t *Table) bool {
		conn := t.lockedOn.Load()
		return conn == nil || !conn.lease.Valid()
	})
}

// anyInFlight reports whether a table that has records in flight meets the condition.
func (w *worker) anyInFlight(condition func(*Table) bool) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.ContainsFunc(w.mu.members, func(t *Table) bool { return t.lane.Outstanding() > 0 && condition(t) })
}

// err returns why the worker has no connection, or nil.
func (w *worker) err() error {
	if failure := w.failure.Load(); failure != nil {
		return *failure
	}
	return nil
}

// suspect reports whether there is a reason to probe the servers.
func (w *worker) suspect() bool {
	return w.err() != nil || w.kafka.Reachable() != nil || w.kafka.Oldest() >= probeTimeout || w.kafka.CreateUnanswered()
}
