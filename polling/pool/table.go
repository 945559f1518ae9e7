package pool

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/polling"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/statement"
	"walrelay/sink"
	"walrelay/sink/clusterid"
)

const (
	// maxInterval is the time between the polls of an idle table that the slot wakes.
	maxInterval = 30 * time.Second

	// The idle tables of a worker run at most one statement per pollSpacing, or per wokenSpacing if
	// a notification ends their wait.
	pollSpacing  = 10 * time.Millisecond
	wokenSpacing = 100 * time.Millisecond

	tableCheckInterval = 5 * time.Minute

	// queueLimit is how long a table may wait for its turn before it is not ready.
	queueLimit = time.Minute
)

// ErrDisconnected ends the sessions on a connection that its worker has lost.
var ErrDisconnected = errors.New("the connection was lost during the turn of a table")

// Table is the place of one table in a pool. It has one session at a time, from Open to Close, whose
// goroutine alone calls the methods that take or need a turn.
type Table struct {
	inserts     polling.Inserts
	worker      *worker
	oid         uint32
	publication string
	granted     chan *connection
	signal      chan struct{} // ends Wait early
	lane        *sink.Lane
	lockedOn    atomic.Pointer[connection] // where the table holds its advisory lock, or nil
	requested   atomic.Bool                // the session has been notified of an operator request
	aborted     atomic.Bool                // the relay was aborted, and the table drains its records
	queuedAt    atomic.Pointer[time.Time]  // nil unless the table waits for a turn
	stop        struct {
		sync.Mutex
		deferred []context.CancelFunc // called at the end of the turn
	}

	session  polling.HostedSession
	conn     *connection  // nil between sessions
	lock     *leader.Lock // nil unless the session may hold it
	settings string       // of the connection at the end of the last turn
}

// Hosting returns the values by which the table's polling adapts to the pool.
func (t *Table) Hosting() polling.Hosting {
	return polling.Hosting{IdleInterval: t.idleInterval, TableCheckInterval: tableCheckInterval, Histogram: t.histogram, Err: t.err,
		Cycles: t.worker.pool.options.Cycles, Inserts: &t.inserts, UsesSlot: t.worker.pool.options.Slot, Woken: t.woken}
}

// Producer returns the worker's producer. Produce to it only during a turn.
func (t *Table) Producer() *sink.Producer { return t.worker.kafka.Producer }

// Cluster knows the Kafka cluster of the worker's producer.
func (t *Table) Cluster() *clusterid.Watcher { return &t.worker.cluster }

// Pool returns the table's pool.
func (t *Table) Pool() *Pool { return t.worker.pool }

// hasTurn reports whether the table may use the worker's connection and producer.
func (t *Table) hasTurn() bool { return t.worker.holder.Load() == t }

// Queued reports whether the table waits for a turn.
func (t *Table) Queued() bool { return t.queuedAt.Load() != nil }

// err returns why the table's worker does not serve it, or nil.
func (t *Table) err() error {
	if err := t.worker.err(); err != nil {
		return err
	}
	if failure := t.worker.pool.failure.Load(); failure != nil && t.lane.Overdue() {
		return fmt.Errorf("records are waiting, and this replica does not reach all servers: %w", *failure)
	}
	if at := t.queuedAt.Load(); at != nil && time.Since(*at) > queueLimit {
		return fmt.Errorf("waiting for %v because another table occupies the worker: see the log", time.Since(*at).Round(time.Second))
	}
	return nil
}

// Open starts a session and waits for its first turn. Call Close even if it fails.
func (t *Table) Open(ctx context.Context, s polling.HostedSession) (*pgx.Conn, error) {
	t.session = s
	t.settings = statement.DefaultSettings
	t.requested.Store(false)

	for _, channel := range s.Channels {
		t.worker.listen(t, channel)
	}

	if err := t.take(ctx.Done(), starting); err != nil {
		return nil, errors.Join(ctx.Err(), err)
	}
	return t.conn.Conn, ctx.Err()
}

// take requests a turn and waits for it.
func (t *Table) take(cancel <-chan struct{}, kind work) error {
	t.request(kind)
	return t.awaitTurn(cancel)
}

func (t *Table) request(kind work) {
	t.queuedAt.Store(new(time.Now()))
	t.worker.enqueue(t, kind)
}

// awaitTurn waits for the requested turn, and restores the session's settings.
func (t *Table) awaitTurn(cancel <-chan struct{}) error {
	lost := t.worker.pool.stopped
	if t.conn != nil {
		lost = t.conn.lost // a session without a turn must find its connection closed
	}

	defer t.queuedAt.Store(nil)

	select {
	case conn := <-t.granted:
		if t.conn != nil && conn != t.conn {
			t.worker.returned <- struct{}{}
			return ErrDisconnected
		}

		t.conn = conn
		t.setHolder(t)

		ctx, done := ownStatement()
		defer done()

		return statement.Configure(ctx, conn.Conn, t.settings)
	case <-lost:
	case <-cancel:
	}

	t.worker.withdraw(t)
	return ErrDisconnected
}

func (t *Table) endTurn() {
	if !t.hasTurn() { // the worker would grant the next turn while another table uses the connection
		panic("pool: a table ended a turn that it does not have")
	}
	t.settings = statement.Settings(t.conn.Conn)
	t.setHolder(nil)
	t.worker.returned <- struct{}{}
}

// Wait ends the turn, and takes the next one after d, a notification, an insert or the end of ctx. It
// returns ctx.Err() with the turn, like timing.Sleep. After any other error the session must end.
// No record may be in flight.
func (t *Table) Wait(ctx context.Context, d time.Duration) error {
	if !t.hasTurn() { // an earlier wait has lost the connection
		return ErrDisconnected
	}

	kind := continuing
	if t.lock == nil { // a standby, whose start continues once it has the lock
		kind = starting
	}

	if d <= 0 {
		t.request(kind) // first, or the worker would choose the next turn without this table
		t.endTurn()
	} else {
		t.endTurn()
		timer := time.NewTimer(d)
		select {
		case <-timer.C:
		case <-t.signal:
		case <-ctx.Done():
		case <-t.conn.lost:
		}

		timer.Stop()
		t.request(kind)
	}

	if err := t.awaitTurn(nil); err != nil {
		return err
	}

	select {
	case <-t.signal: // this turn answers it
	default:
	}

	return ctx.Err()
}

func (t *Table) wake() {
	select {
	case t.signal <- struct{}{}:
	default:
	}
}

// idleInterval returns the time between the polls of a table without pending rows. interval is the
// configured one, and notified is whether the session listens for inserts.
func (t *Table) idleInterval(interval time.Duration, notified bool) time.Duration {
	if t.woken() && !t.inserts.Unannounced() {
		return max(interval, maxInterval)
	}
	return t.Stretch(interval, notified)
}

// Stretch lengthens the interval of a statement that every idle table may repeat, according to the
// number of tables. notified is whether a notification ends the wait.
func (t *Table) Stretch(interval time.Duration, notified bool) time.Duration {
	spacing := pollSpacing
	if notified {
		spacing = wokenSpacing
	}
	return max(interval, min(maxInterval, time.Duration(t.worker.tables.Load())*spacing))
}

// Acquire is like lock.Acquire, but lets the other tables have their turns. Close releases the lock.
func (t *Table) Acquire(ctx context.Context, lock *leader.Lock, onStandby func()) error {
	for first := true; ; first = false {
		t.lock = lock // a failed attempt may have taken it
		acquired, err := lock.TryAcquire(ctx)
		if acquired {
			t.lockedOn.Store(t.conn)
		}
		if err != nil {
			return err
		}
		if acquired {
			return nil
		}

		t.lock = nil
		if first {
			onStandby()
		}

		if err := t.Wait(ctx, t.Stretch(time.Second, false)); err != nil {
			return err
		}
	}
}

// Close ends the session, if there is one, and releases its lock.
func (t *Table) Close() {
	if t.lane.Outstanding() > 0 { // Drain was skipped by a panic
		aborted, abort := context.WithCancel(context.Background())
		abort()
		_ = t.Drain(aborted, aborted)
	}

	t.inserts.Stop()
	t.lockedOn.Store(nil)
	if t.lock != nil && !t.hasTurn() {
		_ = t.take(nil, resuming) // without a turn, the lock has ended with the connection
	}

	var unlisten string
	for _, channel := range t.session.Channels {
		if t.worker.unlisten(t, channel) {
			unlisten += "UNLISTEN " + postgres.Ident(channel) + ";"
		}
	}

	if t.hasTurn() {
		if err := t.release(unlisten); err != nil {
			postgres.Close(t.conn.PgConn()) // otherwise the lock would stay for as long as the connection
		}
		t.endTurn()
	}

	t.session = polling.HostedSession{}
	t.conn = nil
	t.lock = nil
}

func (t *Table) release(unlisten string) error {
	if t.lock == nil {
		return nil // a session listens only after it has taken the lock
	}

	ctx, done := ownStatement()
	defer done()

	if err := t.lock.Release(ctx); err != nil {
		return err
	}

	sql := "/* walrelay:unlisten */ " + unlisten
	if cleanup := t.session.CleanupSQL; cleanup != nil {
		sql += cleanup()
	}

	_, err := postgres.QuerySimple(ctx, t.conn.PgConn(), sql)
	return err
}

// ownStatement returns the context for a statement of the pool itself, as opposed to one of a session.
func ownStatement() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), leader.PingInterval)
}

// histogram registers h for the whole pool, or returns the one of that name which another table has
// registered. A histogram per table would multiply the number of series.
func (t *Table) histogram(h prometheus.Histogram) prometheus.Histogram {
	if registered, ok := errors.AsType[prometheus.AlreadyRegisteredError](t.worker.pool.options.Registry.Register(h)); ok {
		return registered.ExistingCollector.(prometheus.Histogram)
	}
	return h
}
