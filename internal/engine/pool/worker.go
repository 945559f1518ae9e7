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
	"github.com/jackc/pgx/v5/pgconn/ctxwatch"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/conn/statement"
	"walrelay/internal/store/leader"
	"walrelay/sink"
)

const (
	minReconnectDelay = 50 * time.Millisecond
	maxReconnectDelay = 5 * time.Second

	// cancelGrace lets the statement of a table that is being stopped finish. Interrupting it would
	// close the connection, and end the sessions of all other tables.
	cancelGrace = time.Second
)

// worker grants turns on its connection and producer, first come, first served. Between turns it
// keeps the connection alive and receives its notifications.
type worker struct {
	pool     *Pool
	kafka    *sink.Producer
	log      *slog.Logger
	tables   atomic.Int64
	holder   atomic.Pointer[Table] // nil between turns
	failure  atomic.Pointer[error] // why the last attempt to connect failed; nil if it succeeded
	returned chan struct{}         // receives the end of a turn

	mu struct {
		sync.Mutex
		queue     []*Table
		interrupt context.CancelFunc  // ends the current or last idle wait
		listeners map[string][]*Table // by channel

		cancelOwn context.CancelFunc // cancels the current or last statement that has called limit
		abortedAt time.Time          // of the last table that was aborted
	}
}

// connection is a worker's connection. Its loss releases the advisory locks of all sessions on it.
type connection struct {
	*pgx.Conn
	lost chan struct{} // closed after the connection
	idle atomic.Bool   // the worker waits for a notification
}

func newWorker(p *Pool, log *slog.Logger) *worker {
	w := &worker{pool: p, log: log, returned: make(chan struct{}, 1)}
	w.mu.interrupt, w.mu.cancelOwn, w.mu.listeners = func() {}, func() {}, make(map[string][]*Table)
	return w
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
			postgres.Close(conn.PgConn())
			close(conn.lost)
		}
		last := w.failure.Swap(&err)
		if ctx.Err() == nil && (last == nil || (*last).Error() != err.Error()) {
			w.log.Warn("the worker has no connection to PostgreSQL; retrying", "tables", w.tables.Load(), "error", err)
		}
		_ = postgres.Sleep(ctx, delay)
		delay = min(2*delay, maxReconnectDelay)
	}
	return nil
}

func (w *worker) connect(ctx context.Context) (_ *connection, err error) {
	conn, db := &connection{lost: make(chan struct{})}, w.pool.options.Database.Copy()
	db.OnNotification = w.dispatch
	db.BuildContextWatcherHandler = func(c *pgconn.PgConn) ctxwatch.Handler { return &cancellation{c, &conn.idle} }
	conn.Conn, err = postgres.Connect(ctx, db, leader.IdleTimeout)
	if err == nil {
		statement.Share(conn.Conn)
	}
	return conn, err
}

// cancellation applies cancelGrace to the statements of the tables.
type cancellation struct {
	conn *pgconn.PgConn
	idle *atomic.Bool
}

func (c *cancellation) HandleCancel(ctx context.Context) {
	deadline := time.Now()
	if ctx.Err() == context.Canceled && !c.idle.Load() {
		deadline = deadline.Add(cancelGrace)
	}
	_ = c.conn.Conn().SetDeadline(deadline) // it fails only if the connection is closed
}

func (c *cancellation) HandleUnwatchAfterCancel() { _ = c.conn.Conn().SetDeadline(time.Time{}) }

// serve returns why the connection is no longer usable.
func (w *worker) serve(ctx context.Context, conn *connection) error {
	for pinged := time.Now(); ctx.Err() == nil; {
		if time.Since(pinged) >= leader.PingInterval { // a turn need not run any statement
			pinged = time.Now()
			limited, done := w.limit(ctx)
			err := postgres.Ping(limited, conn.PgConn())
			done()
			if err != nil {
				return fmt.Errorf("ping PostgreSQL: %w", err)
			}
		}
		idle, done := w.beginIdle(ctx)
		if !w.grant(conn) {
			err := conn.awaitNotification(idle, pinged.Add(leader.PingInterval))
			done()
			if err != nil {
				return err
			}
			continue
		}
		done()
		<-w.returned
		if conn.IsClosed() || conn.PgConn().IsBusy() || conn.PgConn().TxStatus() != 'I' {
			return ErrDisconnected
		}
	}
	return ctx.Err()
}

// limit returns the context for a statement of the pool itself, as opposed to one of a session.
func (w *worker) limit(ctx context.Context) (context.Context, context.CancelFunc) {
	w.mu.Lock()
	defer w.mu.Unlock()
	timeout := leader.PingInterval
	if time.Since(w.mu.abortedAt) < leader.PingInterval {
		timeout = cancelGrace
	}
	ctx, w.mu.cancelOwn = context.WithTimeout(ctx, timeout)
	return ctx, w.mu.cancelOwn
}

// beginIdle returns a context that the next call of interrupt cancels.
func (w *worker) beginIdle(ctx context.Context) (context.Context, context.CancelFunc) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.interrupt()
	ctx, w.mu.interrupt = context.WithCancel(ctx)
	return ctx, w.mu.interrupt
}

func (w *worker) interrupt() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.interrupt()
}

func (c *connection) awaitNotification(ctx context.Context, deadline time.Time) error {
	ctx, done := context.WithDeadline(ctx, deadline)
	defer done()
	c.idle.Store(true)
	defer c.idle.Store(false)
	if err := c.PgConn().WaitForNotification(ctx); err != nil && (ctx.Err() == nil || c.IsClosed()) {
		return fmt.Errorf("wait for a notification: %w", err)
	}
	return nil
}

// grant starts the turn of the first table in the queue, and reports whether there was one.
func (w *worker) grant(conn *connection) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.mu.queue) == 0 {
		return false
	}
	w.mu.queue[0].granted <- conn
	w.mu.queue[0], w.mu.queue = nil, w.mu.queue[1:]
	return true
}

func (w *worker) enqueue(t *Table) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.queue = append(w.mu.queue, t)
	w.mu.interrupt()
}

// withdraw undoes enqueue, even if the turn has been granted meanwhile.
func (w *worker) withdraw(t *Table) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.queue = slices.DeleteFunc(w.mu.queue, func(other *Table) bool { return other == t })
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
		t.wake()
	}
}

// leaseValid is the producer's lease: only the table whose turn it is has records in flight.
func (w *worker) leaseValid() bool {
	t := w.holder.Load()
	return t != nil && t.lease.Load().Valid()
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
	return w.err() != nil || w.kafka.Reachable() != nil || w.kafka.Oldest() >= probeTimeout
}
