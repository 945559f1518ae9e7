package pool

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/conn/statement"
	"walrelay/internal/engine/delivery"
	"walrelay/internal/store/leader"
	"walrelay/sink"
)

const (
	// maxInterval is the time between the polls of an idle table that the slot wakes.
	maxInterval = 30 * time.Second

	// The idle tables of a worker run at most one statement per pollSpacing, or per wokenSpacing if
	// a notification ends their wait.
	pollSpacing  = 10 * time.Millisecond
	wokenSpacing = 100 * time.Millisecond

	// drainLimit is how long a session that has ended keeps its turn for records in flight. It is
	// shorter than the lease.
	drainLimit = 5 * time.Second
	drainPoll  = 5 * time.Millisecond

	tableCheckInterval = 5 * time.Minute

	// queueLimit is how long a table may wait for its turn before it is not ready.
	queueLimit = time.Minute
)

// ErrDisconnected ends the sessions on a connection that its worker has lost.
var ErrDisconnected = errors.New("the connection was lost during the turn of a table")

// Table is the place of one table in a pool. It has one session at a time, from Open to Close, whose
// goroutine alone calls the methods that take or need a turn.
type Table struct {
	inserts     delivery.Inserts
	worker      *worker
	oid         uint32
	publication string
	granted     chan *connection
	signal      chan struct{} // ends Wait early
	lease       atomic.Pointer[leader.Lease]
	queuedAt    atomic.Pointer[time.Time] // nil unless the table waits for a turn
	usage       usage
	stop        struct {
		sync.Mutex
		deferred context.CancelFunc // called at the end of the turn
	}

	session  delivery.HostedSession
	conn     *connection  // nil between sessions
	lock     *leader.Lock // nil unless the session may hold it
	settings string       // of the connection at the end of the last turn
}

// Hosting returns the values by which the table's polling adapts to the pool.
func (t *Table) Hosting() delivery.Hosting {
	return delivery.Hosting{IdleInterval: t.IdleInterval, TableCheckInterval: tableCheckInterval, Histogram: t.Histogram, Err: t.Err,
		Inserts: &t.inserts, UsesSlot: t.worker.pool.options.Slot, Woken: t.Woken}
}

// Producer returns the worker's producer. Produce to it only during a turn.
func (t *Table) Producer() *sink.Producer { return t.worker.kafka }

// Pool returns the table's pool.
func (t *Table) Pool() *Pool { return t.worker.pool }

// HasTurn reports whether the producer's records in flight are those of this table.
func (t *Table) HasTurn() bool { return t.worker.holder.Load() == t }

// Queued reports whether the table waits for a turn.
func (t *Table) Queued() bool { return t.queuedAt.Load() != nil }

// Err returns why the table's worker does not serve it, or nil.
func (t *Table) Err() error {
	if err := t.worker.err(); err != nil {
		return err
	}
	if at := t.queuedAt.Load(); at != nil && time.Since(*at) > queueLimit && t.worker.kafka.Reachable() == nil {
		return fmt.Errorf("waiting for %v because another table occupies the worker: see the log", time.Since(*at).Round(time.Second))
	}
	return nil
}

// Open starts a session and waits for its first turn. Call Close even if it fails.
func (t *Table) Open(ctx context.Context, s delivery.HostedSession) (*pgx.Conn, error) {
	t.session, t.settings = s, statement.DefaultSettings
	t.lease.Store(s.Lease)
	for _, channel := range s.Channels {
		t.worker.listen(t, channel)
	}
	if err := t.take(ctx.Done()); err != nil {
		return nil, errors.Join(ctx.Err(), err)
	}
	return t.conn.Conn, ctx.Err()
}

// BetweenTurns returns a context that ends with ctx, or with the turn that the table then has, or at
// most cancelGrace later. pgx closes the connection if a context ends inside a transaction.
func (t *Table) BetweenTurns(ctx context.Context) (context.Context, context.CancelFunc) {
	later, end := postgres.WithGracePeriod(ctx, cancelGrace)
	later, cancel := context.WithCancel(later)
	stop := context.AfterFunc(ctx, func() {
		t.stop.Lock()
		defer t.stop.Unlock()
		if t.HasTurn() {
			t.stop.deferred = cancel
		} else {
			cancel()
		}
	})
	return later, func() { stop(); cancel(); end() }
}

// setHolder starts or ends the table's turn.
func (t *Table) setHolder(holder *Table) {
	t.stop.Lock()
	defer t.stop.Unlock()
	t.worker.holder.Store(holder)
	if t.stop.deferred != nil {
		t.stop.deferred()
		t.stop.deferred = nil
	}
}

// take waits for a turn, and restores the session's settings.
func (t *Table) take(cancel <-chan struct{}) error {
	var lost chan struct{}
	if t.conn != nil {
		lost = t.conn.lost
	}
	t.queuedAt.Store(new(time.Now()))
	defer t.queuedAt.Store(nil)
	t.worker.enqueue(t)
	select {
	case conn := <-t.granted:
		if t.conn != nil && conn != t.conn {
			t.worker.returned <- struct{}{}
			return ErrDisconnected
		}
		t.conn = conn
		t.setHolder(t)
		t.usage.begin(t.worker.kafka)
		ctx, done := t.worker.limit(context.Background())
		defer done()
		return statement.Configure(ctx, conn.Conn, t.settings)
	case <-lost:
	case <-cancel:
	case <-t.worker.pool.stopped:
	}
	t.worker.withdraw(t)
	return ErrDisconnected
}

func (t *Table) endTurn() {
	t.settings = statement.Settings(t.conn.Conn)
	t.usage.end(t.worker.kafka)
	t.setHolder(nil)
	t.worker.returned <- struct{}{}
}

// Wait ends the turn, and takes the next one after d, a notification, an insert or the end of ctx. It
// returns ctx.Err() with the turn, like postgres.Sleep. After any other error the session must end.
// No record may be in flight.
func (t *Table) Wait(ctx context.Context, d time.Duration) error {
	t.endTurn()
	if d > 0 {
		timer := time.NewTimer(d)
		select {
		case <-timer.C:
		case <-t.signal:
		case <-ctx.Done():
		case <-t.conn.lost:
		}
		timer.Stop()
	}
	if err := t.take(nil); err != nil {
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

// IdleInterval returns the time between the polls of a table without pending rows. interval is the
// configured one, and notified is whether the session listens for inserts.
func (t *Table) IdleInterval(interval time.Duration, notified bool) time.Duration {
	if t.Woken() {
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
		if acquired, err := lock.TryAcquire(ctx); acquired || err != nil {
			return err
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

// Abort keeps a connection that does not respond from delaying the end of the session by more than
// cancelGrace. The session still needs a turn to release its lock. Any goroutine may call it.
func (t *Table) Abort() {
	w := t.worker
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.abortedAt = time.Now()
	w.mu.cancelOwn()
}

// Drain waits for the outcome of the records that the session has left in flight, and abandons them
// after drainLimit, or at once if the lock may be lost or abortCtx is cancelled.
func (t *Table) Drain(_, abortCtx context.Context) error {
	t.drain(abortCtx)
	return nil
}

func (t *Table) drain(ctx context.Context) {
	if !t.HasTurn() {
		return
	}
	kafka, lease := t.worker.kafka, t.session.Lease
	kafka.Recall()
	for began := time.Now(); kafka.Outstanding() > 0; kafka.Recall() {
		if time.Since(began) > drainLimit || t.conn.IsClosed() || !lease.Valid() || ctx.Err() != nil {
			lease.Revoke()
			kafka.GiveBack()
		}
		kafka.Hurry()
		select {
		case <-time.After(drainPoll):
		case <-t.worker.pool.stopped:
			return
		}
	}
}

// Close ends the session, if there is one, and releases its lock.
func (t *Table) Close() {
	t.drain(context.Background())
	t.inserts.Stop()
	var unlisten string
	for _, channel := range t.session.Channels {
		if t.worker.unlisten(t, channel) {
			unlisten += "UNLISTEN " + postgres.Ident(channel) + ";"
		}
	}
	if t.HasTurn() {
		if err := t.release(unlisten); err != nil {
			postgres.Close(t.conn.PgConn()) // otherwise the lock would stay for as long as the connection
		}
		t.endTurn()
	}
	t.session, t.conn, t.lock = delivery.HostedSession{}, nil, nil
}

func (t *Table) release(unlisten string) error {
	if t.lock == nil {
		return nil // a session listens only after it has taken the lock
	}
	ctx, done := t.worker.limit(context.Background())
	defer done()
	if err := t.lock.Release(ctx); err != nil {
		return err
	}
	_, err := postgres.QuerySimple(ctx, t.conn.PgConn(), "/* walrelay:unlisten */ "+unlisten)
	return err
}
