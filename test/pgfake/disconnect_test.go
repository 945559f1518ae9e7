package pgfake_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/outbox"
	"walrelay/replication"
	"walrelay/test/pgfake"
)

// gated accepts no event until open is set.
type gated struct {
	*kafka
	open     atomic.Bool
	wake     chan struct{}
	accepted atomic.Int32
}

func (g *gated) Wake() <-chan struct{} { return g.wake }

func (g *gated) Publish(ev *outbox.Event, token uint64, to delivery.Acker) error {
	if !g.open.Load() {
		return delivery.ErrPending
	}
	g.accepted.Add(1)
	return g.kafka.Publish(ev, token, to)
}

// The advisory lock ends with the replication connection, so another relay may already have
// published the rows that are buffered from it.
func TestBufferedRowsOfClosedConnectionAreDiscarded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &gated{wake: make(chan struct{}, 1)}
		l := startSource(t, checkpoint.Mark, 17, func(l *sourceRig, o *replication.Options) {
			g.kafka, o.Deps.Publisher = l.kafka, g
		})

		l.srv.Commit(row("a"), row("b"), row("c"))
		time.Sleep(50 * time.Millisecond)
		l.srv.Terminate((*pgfake.Conn).Replication)
		time.Sleep(10 * time.Millisecond)
		g.open.Store(true)
		g.wake <- struct{}{}
		synctest.Wait()
		if n := g.accepted.Load(); n != 0 {
			t.Errorf("%d events were produced without the advisory lock", n)
		}

		time.Sleep(5 * time.Second)
		if n := g.accepted.Load(); n != 3 {
			t.Errorf("%d events were produced in total, want 3", n)
		}
		l.end(t)
	})
}

// A new SQL connection may reach another server, which only a new session would detect.
func TestFailedUpdateEndsTheSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startSource(t, checkpoint.Mark, 17, nil)
		l.srv.Commit(row("sampled")) // its comparison would otherwise be the statement that fails
		time.Sleep(200 * time.Millisecond)

		l.srv.LockTable()
		l.srv.Commit(row("a"))
		time.Sleep(500 * time.Millisecond) // the update waits for the table lock
		l.last(false).link().Reset()
		l.srv.UnlockTable()
		time.Sleep(3 * time.Second)
		if ended := l.ended(); len(ended) != 1 {
			t.Errorf("sessions ended with %v, want one error", ended)
		}
		if n := l.srv.Unmarked(); n != 0 {
			t.Errorf("%d rows are unmarked", n)
		}
		l.end(t)
	})
}
