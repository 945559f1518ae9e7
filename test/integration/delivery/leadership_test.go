package delivery

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/shard"
	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// These tests wait for real timeouts. test/simulation covers more cases in virtual time.

func TestLeaderYieldsIfKafkaStopsResponding(t *testing.T) {
	harness.Only(t, harness.Long)
	t.Parallel()
	for _, delivery := range []string{"at-least-once", "exactly-once"} {
		t.Run(delivery, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_DELIVERY", delivery))
			proxy := harness.NewProxy(t)
			first := f.Relay(t, f.KafkaThrough(proxy)).Ready(t)
			fixture.Await(t, "the first relay streams", func() bool { return first.Status().Phase == "streaming" })
			second := f.Relay(t).Ready(t)
			load := f.StartLoad(t, oracle.Load{Writers: 1, Pause: 200 * time.Millisecond})
			f.Events(t, 5)

			proxy.Pause()
			all := load.Stop()
			w := f.Writer(t)
			fixture.Commit(t, w, fixture.Order("during the outage"))
			f.DB.Eventually(fixture.Within(t, 3*time.Minute), t, "0", "SELECT count(*) FROM outbox WHERE published_at IS NULL")

			proxy.Cut()
			proxy.Resume()
			fixture.Await(t, "the first relay is a ready standby", func() bool { s := first.Status(); return s.Phase == "standby" && s.Ready })
			first.Stop(t)
			second.Stop(t)
			if v := f.Verify(t, append(all, w.Committed()...)); delivery == "exactly-once" && v.Duplicates > 0 {
				t.Errorf("%d duplicates", v.Duplicates)
			}
		})
	}
}

// The server releases the lock of a silent connection, but not one that is kept alive by Hold.
func TestLockExpiresUnlessHeld(t *testing.T) {
	harness.Only(t, harness.Long)
	t.Parallel()
	db := harness.Postgres(t).Database(t)
	ctx := fixture.Within(t, 2*time.Minute)
	acquire := func(table uint32, then string) *leader.Lock {
		conn := db.Connect(t).PgConn()
		lock := leader.New(conn, table, shard.ID{})
		if ok, err := lock.TryAcquire(ctx); !ok {
			t.Fatalf("acquire lock %d: %v", table, err)
		}
		if _, err := postgres.QuerySimple(ctx, conn, then); err != nil {
			t.Fatal(err)
		}
		return lock
	}

	held := acquire(1, "SELECT 1")
	err := new(leader.Lease).Hold(ctx, held, leader.PingInterval, func(ctx context.Context) error {
		acquire(2, "SELECT 1")
		acquire(3, "BEGIN")
		db.Eventually(ctx, t,
			"1", "SELECT count(*) FROM pg_locks l JOIN pg_database d ON d.oid = l.database WHERE locktype = 'advisory' AND datname = current_database()")
		return held.Verify(ctx)
	})
	if err != nil {
		t.Fatal(err)
	}
}

// A candidate answers a request on the connection on which it waits, and leaves that as it found it.
func TestStandbyOffersOnItsWaitingConnection(t *testing.T) {
	t.Parallel()
	db := harness.Postgres(t).Database(t)
	ctx := fixture.Within(t, 2*time.Minute)
	current := leader.New(db.Connect(t).PgConn(), 1, shard.ID{})
	waiting := db.Connect(t).PgConn()
	if ok, err := current.TryAcquire(ctx); !ok {
		t.Fatalf("acquire the lock: %v", err)
	}

	standby := leader.New(waiting, 1, shard.ID{})
	standby.OnRequest = func() bool { return true }
	free := make(chan error, 1)
	go func() { free <- standby.AwaitFree(ctx, func() {}) }()
	fixture.Await(t, "the standby offers to take over", func() bool {
		offered, _ := current.RequestTakeover(ctx)
		return offered
	})
	if err := errors.Join(current.Release(ctx), <-free); err != nil {
		t.Fatal(err)
	}

	rows, err := postgres.QuerySimple(ctx, waiting, `SELECT count(*), current_setting('idle_session_timeout'),
		current_setting('idle_in_transaction_session_timeout') FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()`)
	if err != nil || !slices.Equal(rows[0], []string{"0", "0", "0"}) {
		t.Errorf("locks and idle timeouts of the standby's connection = %v, %v; want none", rows, err)
	}
}
