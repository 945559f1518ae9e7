package relay

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/leader"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
)

const (
	lockCheckInterval = 200 * time.Millisecond
	lockCheckTimeout  = time.Second // if PostgreSQL is silent this long, assume another leader
)

// drain waits for the outcome of every record that the last session produced. Otherwise the next
// session would produce the same events again and double the memory in flight.
//
// The session's advisory lock is already released. A new leader could publish newer events of the
// same keys, and this client's retries would land after them. drain therefore retakes the lock, and
// abandons the outstanding records if another relay got it first or term has ended. It also does so
// if the lease has expired, because another leader may have come and gone since.
func (r *Relay) drain(term, abortCtx context.Context) error {
	lease := &r.source.poll.Shared.Lease
	defer lease.Revoke()
	r.sink.Recall() // the next session rereads records queued for unavailable topics
	if r.sink.Outstanding() == 0 {
		return nil
	}
	r.log.Info("waiting for kafka before the stream starts again", "outstanding", r.sink.Outstanding())
	lock := sideLock{outbox: &r.source.outbox, timeout: lockCheckTimeout}
	defer lock.release()
	var locked atomic.Bool
	defer r.source.guardBetweenSessions(abortCtx, &locked)()
	began := time.Now()
	for checkedAt := began; r.sink.Outstanding() > 0; r.sink.Recall() {
		yielded := term.Err() != nil
		if (yielded || !lease.Valid()) && !r.source.guarantee.Transactional() {
			lease.Revoke()
			r.sink.GiveBack()
		}
		limited, done := context.WithTimeout(abortCtx, lockCheckInterval)
		_ = r.sink.Flush(limited) // the loop checks Outstanding
		done()
		if abortCtx.Err() != nil {
			return fmt.Errorf("%d events were produced but not acknowledged: they are redelivered after the next start", r.sink.Outstanding())
		}
		if !yielded && time.Since(checkedAt) >= lockCheckInterval && !r.source.guarantee.Transactional() { // in exactly-once, Kafka fences a former leader
			requested := time.Now()
			ours, err := lock.ensure(abortCtx)
			locked.Store(ours)
			if ours && lease.Valid() {
				lease.Renew(requested, leader.IdleTimeout)
			} else if !ours && (err == nil || time.Since(began) >= lockCheckTimeout) {
				lease.Revoke()
			}
			checkedAt = time.Now()
		}
		time.Sleep(drainPoll) // Flush may return before the last callback has finished
	}
	return nil
}

// sideLock holds an advisory lock on a connection of its own, outside any session.
type sideLock struct {
	outbox  *table.Outbox
	timeout time.Duration
	signal  func(*leader.Lock) *leader.Lock // if set, selects a lock other than the leader's

	conn *pgx.Conn // nil unless the lock is held
	lock *leader.Lock
}

// ensure reports whether this relay holds the lock, acquiring it if it is free.
func (l *sideLock) ensure(ctx context.Context) (ours bool, err error) {
	ctx, done := context.WithTimeout(ctx, l.timeout)
	defer done()
	if l.conn != nil {
		if l.lock.Verify(ctx) == nil {
			return true, nil
		}
		l.release()
	}
	conn, err := postgres.Connect(ctx, l.outbox.Database, 0)
	if err != nil {
		return false, err
	}
	v, err := l.outbox.Describe(ctx, conn)
	if err == nil {
		l.lock = leader.New(conn.PgConn(), v.TableOID, l.outbox.Shard)
		if l.signal != nil {
			l.lock = l.signal(l.lock)
		}
		ours, err = l.lock.TryAcquire(ctx)
	}
	if ours { // walrelay reshard may have assigned the keys to other relays while the lock was free
		var sharding state.Sharding
		sharding, err = state.For(l.outbox).ReadSharding(ctx, conn, v)
		ours = err == nil && sharding.Check(l.outbox) == nil
	}
	if !ours {
		conn.Close(ctx)
		return false, err
	}
	l.conn = conn
	return true, nil
}

// release unlocks explicitly, so that the next session need not wait for the backend to exit.
func (l *sideLock) release() {
	if l.conn == nil {
		return
	}
	ctx, done := context.WithTimeout(context.Background(), lockCheckTimeout)
	defer done()
	_ = l.lock.Release(ctx) // closing the connection also releases it
	l.conn.Close(ctx)
	l.conn = nil
}
