package relay

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/leader"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
)

const (
	lockCheckInterval = 200 * time.Millisecond
	lockCheckTimeout  = leader.MissedPings * lockCheckInterval // if PostgreSQL is silent this long, assume another leader
)

// drain waits for the outcome of every record that the last session produced. Otherwise the next
// session would produce the same events again and double the memory in flight.
//
// The session's advisory lock is already released. A new leader could publish newer events of the
// same keys, and this client's retries would land after them. drain therefore retakes the lock, and
// abandons the outstanding records if another relay got it first or term has ended. It also does so
// if the lease has expired, because another leader may have come and gone since.
func (r *Relay) drain(term, abortCtx context.Context) error {
	lease := &r.source.shared.Lease
	defer lease.Revoke()
	if t := r.source.member.Pooled; t != nil { // it still holds the lock
		t.Drain(abortCtx)
		return nil
	}
	r.sink.Recall() // the next session rereads records queued for unavailable topics
	if r.sink.Outstanding() == 0 {
		return nil
	}
	r.log.Info("waiting for kafka before the stream starts again", "outstanding", r.sink.Outstanding())
	defer r.source.leadBetweenSessions(term, abortCtx)()
	for ; r.sink.Outstanding() > 0; r.sink.Recall() {
		if (term.Err() != nil || !lease.Valid()) && !r.source.guarantee.Transactional() {
			lease.Revoke()
			r.sink.GiveBack()
		}
		limited, done := context.WithTimeout(abortCtx, lockCheckInterval)
		_ = r.sink.Flush(limited) // the loop checks Outstanding
		done()
		if abortCtx.Err() != nil {
			return fmt.Errorf("%d events were produced but not acknowledged: they are redelivered after the next start", r.sink.Outstanding())
		}
		time.Sleep(drainPoll) // Flush may return before the last callback has finished
	}
	return nil
}

// leadBetweenSessions keeps the lease and runs the disk guard until stop is called.
func (m *sources) leadBetweenSessions(term, abortCtx context.Context) (stop func() error) {
	began, guard := time.Now(), m.guardBetweenSessions()
	_, stop = postgres.Every(abortCtx, lockCheckInterval, func(ctx context.Context) error {
		if m.guarantee.Transactional() { // Kafka fences a former leader
			return guard(ctx)
		}
		if term.Err() != nil {
			return nil
		}
		if err := m.retakeLock(ctx, guard); err == nil || time.Since(began) >= lockCheckTimeout {
			m.shared.Lease.Revoke()
		}
		return nil
	})
	return stop
}

// retakeLock holds the advisory lock on a connection of its own while work runs. It returns nil at
// once if another relay is the leader.
func (m *sources) retakeLock(ctx context.Context, work func(context.Context) error) error {
	brief := context.WithoutCancel(ctx) // an interrupted query could leave the lock to a lingering backend
	acquiring, done := context.WithTimeout(brief, lockCheckTimeout)
	defer done()
	return m.outbox.WithConn(acquiring, func(conn *pgx.Conn, v table.Info) error {
		lock := leader.New(conn.PgConn(), v.TableOID, m.outbox.Shard)
		if ours, err := lock.TryAcquire(acquiring); !ours {
			return err
		}
		// walrelay reshard may have assigned the keys to other relays while the lock was free.
		if sharding, err := state.For(&m.outbox).ReadSharding(acquiring, conn, v); err != nil || sharding.Check(&m.outbox) != nil {
			return err
		}
		err := m.shared.Lease.Hold(ctx, lock, lockCheckInterval, work)
		releasing, done := context.WithTimeout(brief, lockCheckTimeout)
		defer done()
		return cmp.Or(err, lock.Release(releasing)) // the next session need not wait for the backend to exit
	})
}
