package pgfake_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/replication"
	"walrelay/test/pgfake"
)

// Only the goroutine that reads the stream may send status updates. A second one would need a mutex
// held across reads, or could send LSNs out of order.
func TestOneGoroutineOwnsTheReplicationConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startSource(t, checkpoint.Mark, 17, nil)
		work(l.srv, l.net)
		time.Sleep(20 * time.Second)
		l.end(t)
		for i, c := range l.conns {
			if len(c.writers) > 1 {
				t.Errorf("connection %d: statuses were written by %d goroutines: %v", i, len(c.writers), c.writers)
			}
		}
	})
}

// Even if Kafka and the SQL connection hang, the relay detects a shutdown from the walsender's
// reply requests and disconnects.
func TestDisconnectsFromStoppingServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startSource(t, checkpoint.Mark, 17, func(l *sourceRig, _ *replication.Options) { l.kafka.late = time.Minute })
		l.srv.Commit(row("a"))
		time.Sleep(2 * time.Second)
		sql := l.last(false).link()
		sql.Stall()
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		defer cancel()
		if err := l.srv.Stop(ctx); err != nil {
			t.Errorf("guarantee %q is violated: %v", pgfake.Harmless, err)
		}

		sql.Resume()
		l.srv.Start()
		time.Sleep(2 * time.Minute)
		l.end(t)
	})
}

// frozen simulates SIGSTOP during the first Publish by sleeping and stalling the SQL connection.
type frozen struct {
	*sourceRig
	once   sync.Once
	length time.Duration
}

func (f *frozen) Publish(ev *outbox.Event, token uint64, to delivery.Acker) error {
	f.once.Do(func() {
		sql := f.last(false).link()
		sql.Stall()
		time.Sleep(f.length)
		time.AfterFunc(time.Second, sql.Resume)
	})
	return f.kafka.Publish(ev, token, to)
}

func (f *frozen) Flush()                  {}
func (f *frozen) Wake() <-chan struct{}   { return nil }
func (f *frozen) Waiting() map[string]int { return nil }
func (f *frozen) Revalidate()             {}
func (f *frozen) FreeBytes() int64        { return 2 << 20 }
func (f *frozen) DiscardQueued() int      { return 0 }

// A relay that was suspended for so long that it may have lost the advisory lock must not produce
// its buffered rows when it resumes.
func TestLeaseEndsBeforeAnotherRow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startSource(t, checkpoint.Mark, 17, func(l *sourceRig, o *replication.Options) {
			o.Deps.Publisher = &frozen{sourceRig: l, length: 20 * time.Second}
		})

		l.srv.Checker().Excuse(relayHost)
		txn := l.srv.Commit(row("a"), row("b"), row("c"))
		time.Sleep(time.Minute)
		l.srv.Checker().Expect(relayHost)

		l.end(t)
		if len(l.ended()) == 0 || !replication.Expired(l.ended()[0]) {
			t.Errorf("sessions ended: %v", l.ended())
		}

		for i, r := range txn.Rows()[1:] {
			if n := l.kafka.seen[r.EventID]; n != 1 {
				t.Errorf("row %d was produced %d times", i+1, n)
			}
		}
	})
}

// Repeated disconnects without an error make the relay raise wal_sender_timeout.
func TestRepeatedDisconnectsRaiseSenderTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startSource(t, checkpoint.Mark, 17, nil)
		var timeouts []string
		for range 8 {
			l.srv.Terminate(func(c *pgfake.Conn) bool {
				if c.Replication() {
					timeouts = append(timeouts, c.Setting("wal_sender_timeout"))
				}
				return false
			})
			l.last(true).link().Reset()
			time.Sleep(5 * time.Second)
		}

		l.end(t)
		if !slices.Contains(timeouts, "30000") || !slices.Contains(timeouts, "60000") {
			t.Errorf("wal_sender_timeout of the sessions: %v", timeouts)
		}
	})
}

// Once the relay sees that the table has left the publication, it ends the session and confirms no
// more keepalives.
func TestTableLeavesThePublication(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startSource(t, checkpoint.Mark, 17, nil)
		l.srv.Commit(row("a"))
		time.Sleep(2 * time.Second)
		l.srv.Publish(false)
		time.Sleep(6 * time.Second)
		slot, _ := l.srv.Slot("walrelay")
		l.srv.Commit(row("b"))
		time.Sleep(20 * time.Second)
		if now, _ := l.srv.Slot("walrelay"); now.ConfirmedFlushLSN != slot.ConfirmedFlushLSN {
			t.Errorf("guarantee %q is violated: %s was confirmed over a row that was not sent", pgfake.Delivered, now.ConfirmedFlushLSN)
		}

		l.srv.Publish(true)
		l.end(t)
		if len(l.ended()) == 0 {
			t.Fatal("the session went on")
		}
		if _, ok := errors.AsType[*postgres.ModeError](l.ended()[0]); !ok {
			t.Errorf("the session ended: %v", l.ended()[0])
		}
	})
}

// A row must be marked only by the session that streamed it. Here the promoted standby has both
// rows but neither published_at update, and the old replication connection hangs. If the relay
// marked the second row on a new connection, it would assume that the first is still marked and
// leave it pending forever.
func TestSettleDoesNotOutliveItsSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startSource(t, checkpoint.Mark, 17, nil)
		l.srv.Commit(row("a"))
		second := l.srv.Commit(row("b"))
		l.srv.LockRow(second.Rows()[0].ID)
		standby, _ := l.srv.LSN()
		time.Sleep(time.Second)
		if n := l.srv.Unmarked(); n != 1 {
			t.Fatalf("%d rows are unmarked, want the locked one", n)
		}

		old := l.last(true).link()
		l.srv.Checker().Excuse(relayHost)
		old.Stall()
		l.srv.Promote(standby)
		l.srv.Start()
		time.Sleep(2 * time.Second)
		old.Resume()
		time.Sleep(30 * time.Second)
		l.srv.Checker().Expect(relayHost)
		if n := l.srv.Unmarked(); n > 0 {
			t.Errorf("guarantee %q is violated: %d rows stay unmarked", "progress", n)
		}
		l.end(t)
	})
}

// Shutdown cancels slot creation even if the first cancel request overtakes the command. Otherwise
// the walsender would keep waiting and leak a slot.
func TestShutdownCancelsSlotCreation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var writing *pgfake.Tx
		l := startSource(t, checkpoint.Mark, 17, func(l *sourceRig, _ *replication.Options) {
			writing = l.srv.Begin()
			writing.Insert(row("a"))
			l.srv.DropNextCancel()
		})

		l.stop()
		time.Sleep(time.Second)
		synctest.Wait()
		if !l.stopped {
			t.Error("the session goes on")
		}
		writing.Commit()
		l.end(t)
	})
}

// strict immediately rejects the events of one topic and passes the others on.
type strict struct {
	*kafka
	topic string
}

func (s strict) Publish(ev *outbox.Event, token uint64, to delivery.Acker) error {
	if string(ev.Topic) != s.topic {
		return s.kafka.Publish(ev, token, to)
	}
	time.AfterFunc(10*time.Millisecond, func() { to.Acked(token, errors.New("rejected")) })
	return nil
}

// After Kafka rejects an event, the session keeps the advisory lock until its other in-flight
// events complete. Otherwise they could arrive after another relay's newer events.
func TestTheLockIsKeptUntilKafkaHasAnswered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startSource(t, checkpoint.Mark, 17, func(l *sourceRig, o *replication.Options) {
			l.kafka.late = 5 * time.Second
			o.Deps.Publisher = strict{l.kafka, "t.b"}
		})

		l.srv.Commit(row("a"), row("b"))
		time.Sleep(4 * time.Second)
		synctest.Wait()
		if len(l.ended()) > 0 {
			t.Errorf("the session ended before Kafka had answered: %v", l.ended()[0])
		}

		time.Sleep(2 * time.Second)
		synctest.Wait()
		if len(l.ended()) == 0 {
			t.Error("the session goes on")
		}
		l.end(t)
	})
}
