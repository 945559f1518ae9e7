//go:build linux

package delivery

import (
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

const (
	window      = 16384    // maximum rows in flight, as in package replication
	memoryLimit = 64 << 20 // RELAY_MEMORY_LIMIT's default
	maxResident = 72 << 20 // with the garbage collector's headroom, which an unset limit gets

	maxUnsettled = (memoryLimit/8/checkpoint.RowBytes + 4095) / 4096 * 4096 // maximum rows published but not yet marked
)

// While a table lock prevents marking, the relay must stop reading a large backlog, stay within its
// memory limit, and resume afterwards.
func TestTableLockedUnderLoad(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	f.Binary(t).Ready(t).Stop(t) // creates the slot
	backlog, open := writeMany(t, f, maxUnsettled+window)
	unlock := lock(t, f)
	load := f.StartLoad(t, oracle.Load{Writers: 2}) // waits for the lock
	b := f.Binary(t).Ready(t)

	tries := map[string]bool{}
	fixture.Await(t, "as many rows are published as may wait for their mark, and marking was tried three times", func() bool {
		s := b.Status(t)
		if n := s.InFlight + s.Unsettled; n > maxUnsettled || s.InFlight > window {
			t.Fatalf("bounded memory: %d rows are unsettled (limit %d), %d in flight", n, maxUnsettled, s.InFlight)
		}
		tries[f.DB.Text(t, `SELECT coalesce((SELECT query_start::text FROM pg_stat_activity
			WHERE datname = current_database() AND wait_event_type = 'Lock' AND query LIKE '/* walrelay:settle%'), '')`)] = true
		delete(tries, "")
		if s.Unsettled == maxUnsettled {
			time.Sleep(100 * time.Millisecond) // only the attempts to mark remain, and each waits longer than this
		}
		return s.Unsettled == maxUnsettled && len(tries) >= 3
	})
	if peak := fixture.PeakMemory(b.Pid()); peak > maxResident {
		t.Errorf("bounded memory: %d bytes were resident, more than %d", peak, maxResident)
	}

	// Unrelated WAL may advance the slot as far as open, the LSN just before the backlog's commit.
	if now := confirmed(t, f); now > open {
		t.Errorf("no early ack: the position is %s, past %s, where the transaction was open, and no row is marked", now, open)
	}

	unlock()
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "t", fmt.Sprintf("SELECT max(id) > %d FROM outbox", backlog[len(backlog)-1].RowID))
	all := append(backlog, load.Stop()...)
	awaitMark(t, f, backlog[len(backlog)-1].RowID)
	f.Settled(t)
	b.Stop(t)
	if v := f.Verify(t, all); v.Duplicates > 0 {
		t.Errorf("bounded duplicates: %d without a crash", v.Duplicates)
	}
}

// A 64 MB row is never loaded into memory. The relay halts and identifies it, and continues once it
// is discarded.
func TestHugeRow(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_ON_POISON", "halt"))
	w := f.Writer(t)
	b := f.Binary(t).Ready(t)
	fixture.Commit(t, w, order("before"))
	f.Events(t, 1)

	huge := newEventID()
	ctx := fixture.Within(t, fixture.Limit)
	if _, err := f.DB.Connect(t).Exec(ctx, `INSERT INTO outbox (event_id, aggregate_type, aggregate_id, event_type, payload)
		VALUES ($1, 'Order', 'huge', 'OrderPlaced', to_jsonb(repeat('x', 64 << 20)))`, huge); err != nil {
		t.Fatal(err)
	}

	fixture.Commit(t, w, order("after"))
	peak := 0
	fixture.Await(t, "the relay ends", func() bool {
		peak = max(peak, fixture.PeakMemory(b.Pid()))
		return !b.Running()
	})
	if code := b.Code(t); code != 1 {
		t.Errorf("exit code %d, want 1", code)
	}
	fixture.Contains(t, b.Log(), huge.String(), "671089") // the size in bytes: 67108864 and the rest of the row
	if peak > maxResident {
		t.Errorf("bounded memory: %d bytes were resident, more than %d", peak, maxResident)
	}
	t.Logf("at most %d KiB were resident", peak>>10)

	f.DB.Exec(t, "UPDATE outbox SET published_at = now() WHERE event_id = '"+huge.String()+"'")
	b = f.Binary(t).Ready(t)
	f.Settled(t)
	b.Stop(t)
	f.Verify(t, w.Committed())
}

// lock blocks writes to the table until unlock. It assigns no transaction id, so it does not block
// slot creation in other tests.
func lock(t *testing.T, f *fixture.Fixture) (unlock func()) {
	t.Helper()
	tx, err := f.DB.Connect(t).Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := tx.Exec(t.Context(), "LOCK TABLE outbox IN EXCLUSIVE MODE"); err != nil {
		t.Fatal(err)
	}

	return func() {
		t.Helper()
		if err := tx.Rollback(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}

// writeMany commits n rows in one transaction and returns them with the LSN just before the commit.
func writeMany(t *testing.T, f *fixture.Fixture, n int) (all []oracle.Committed, open pglogrepl.LSN) {
	t.Helper()
	tx, err := f.DB.Connect(t).Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	rows, err := tx.Query(t.Context(), `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload)
		SELECT 'Order', 'many-' || n % 100, 'OrderPlaced', jsonb_build_object('pad', repeat('x', 200)) FROM generate_series(1, $1) n
		RETURNING event_id, id, aggregate_id`, n)
	if err != nil {
		t.Fatal(err)
	}

	all, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (c oracle.Committed, err error) {
		err = row.Scan((*[16]byte)(&c.EventID), &c.RowID, &c.Key)
		return c, err
	})

	var text string
	if err == nil {
		err = tx.QueryRow(t.Context(), "SELECT pg_current_wal_insert_lsn()::text").Scan(&text)
	}
	if err == nil {
		err = tx.Commit(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	return all, position(t, text)
}
