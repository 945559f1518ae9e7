package platforms

import (
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// An ACCESS EXCLUSIVE lock blocks published_at updates and, from PostgreSQL 16, the periodic
// publication check. The replication session must survive.
func TestLockedTable(t *testing.T) {
	t.Parallel()
	harness.EachVersion(t, func(t *testing.T, s *harness.Server) {
		f := fixture.New(t, fixture.On(s))
		r := f.Relay(t).Ready(t)
		w := f.Writer(t)
		write(t, w, 10)
		f.Events(t, 10)
		f.Settled(t)

		holder := f.DB.Connect(t)
		lock(t, holder, f, "ACCESS EXCLUSIVE")
		time.Sleep(8 * time.Second) // the check starts within 5 s and times out after 2 s
		if err := r.Relay.Ready(); err != nil {
			t.Errorf("not ready while the table is locked: %v", err)
		}
		if n := r.Reconnects(t); n > 0 {
			t.Errorf("%d sessions have ended", n)
		}
		if _, err := holder.Exec(t.Context(), "ROLLBACK"); err != nil {
			t.Fatal(err)
		}

		write(t, w, 10)
		f.Events(t, 20)
		f.Settled(t)
		r.Stop(t)
		if v := f.Verify(t, w.Committed()); v.Duplicates > 0 {
			t.Errorf("%d events were published twice", v.Duplicates)
		}
	})
}

// Rows committed before the lock are published while it is held, and marked as published after it is
// released.
func TestStartWhileTheTableIsLocked(t *testing.T) {
	t.Parallel()
	harness.EachVersion(t, func(t *testing.T, s *harness.Server) {
		f := fixture.New(t, fixture.On(s))
		f.Relay(t).Ready(t).Stop(t) // creates the slot
		w := f.Writer(t)
		write(t, w, 10)
		holder := f.DB.Connect(t)
		lock(t, holder, f, "SHARE")
		r := f.Relay(t).Ready(t)
		f.Events(t, 10)
		if got := f.DB.Text(t, "SELECT count(*) FROM outbox WHERE published_at IS NOT NULL"); got != "0" {
			t.Errorf("%s rows were marked while the table was locked", got)
		}
		if _, err := holder.Exec(t.Context(), "ROLLBACK"); err != nil {
			t.Fatal(err)
		}
		f.Settled(t)
		r.Stop(t)
		if v := f.Verify(t, w.Committed()); v.Duplicates > 0 || r.Reconnects(t) > 0 {
			t.Errorf("%d events were published twice, %d reconnects", v.Duplicates, r.Reconnects(t))
		}
	})
}

// A backlog is published even if its rows are locked. After SIGKILL at most the in-flight window is
// duplicated, and after SIGTERM nothing.
func TestBacklogOfLockedRows(t *testing.T) {
	t.Parallel()
	t.Run("kill -9", func(t *testing.T) { t.Parallel(); backlogWithoutMarks(t, false) })
	t.Run("SIGTERM", func(t *testing.T) { t.Parallel(); backlogWithoutMarks(t, true) })
}

func backlogWithoutMarks(t *testing.T, graceful bool) {
	const window = 16_384 // maximum rows in flight, as in package replication

	rows := 2*window + 1000 // the relay must store its progress more than once
	most := window
	if graceful {
		rows = window + 1000
		most = 0
	}

	f := fixture.New(t, fixture.Set("RELAY_MODE", "wal"), fixture.Set("RELAY_SHUTDOWN_TIMEOUT", "4s"))
	f.Relay(t).Ready(t).Stop(t) // creates the slot
	f.DB.Exec(t, fmt.Sprintf(`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload)
		SELECT 'Order', (n %% 100)::text, 'created', '{}' FROM generate_series(1, %d) n`, rows))
	application := f.DB.Connect(t)
	if _, err := application.Exec(t.Context(), "BEGIN; SELECT FROM outbox FOR UPDATE"); err != nil {
		t.Fatal(err)
	}

	b := f.Binary(t)
	f.Events(t, rows)
	if graceful {
		b.Stop(t)
	} else {
		b.Kill(t)
	}
	if got := f.DB.Text(t, "SELECT count(*) FROM outbox WHERE published_at IS NOT NULL"); got != "0" {
		t.Errorf("%s rows were marked while they were locked", got)
	}
	if _, err := application.Exec(t.Context(), "ROLLBACK"); err != nil {
		t.Fatal(err)
	}

	r := f.Relay(t).Ready(t)
	f.Settled(t)
	r.Stop(t)
	v := f.Verify(t, f.Rows(t))
	if t.Logf("%d events were published again", v.Duplicates); v.Duplicates > most {
		t.Errorf("want at most %d duplicates", most)
	}
}

func lock(t *testing.T, conn *pgx.Conn, f *fixture.Fixture, mode string) {
	t.Helper()
	for _, sql := range []string{"BEGIN", "LOCK TABLE " + f.Table.SQL() + " IN " + mode + " MODE"} {
		if _, err := conn.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
}

// write commits n events one by one.
func write(t *testing.T, w *oracle.Writer, n int) {
	t.Helper()
	for range n {
		if err := w.Commit(t.Context(), oracle.Event{AggregateType: "Order", AggregateID: "1", EventType: "created", Payload: "{}"}); err != nil {
			t.Fatal(err)
		}
	}
}
