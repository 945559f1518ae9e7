package slot

import (
	"strings"
	"testing"
	"time"

	"walrelay/internal/timing"
	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// The stream skips rows that are inserted as published. If they become pending, the reconciliation
// scan publishes them, even on an idle server, and logs once.
func TestRowsOutsideTheStream(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"auto", "wal"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := auto(t, fixture.Set("RELAY_MODE", mode), fixture.Set("RELAY_SWEEP_INTERVAL", "1s"))
			r := f.Relay(t).Ready(t)
			awaitMode(t, r, "wal")

			w := f.Writer(t)
			fixture.Commit(t, w, fixture.Order("a"))
			f.Settled(t)

			f.DB.Exec(t, "ALTER TABLE outbox ALTER published_at SET DEFAULT 'epoch'")
			fixture.Commit(t, w, fixture.Order("b"), fixture.Order("c"))
			f.DB.Exec(t, "ALTER TABLE outbox ALTER published_at DROP DEFAULT; UPDATE outbox SET published_at = NULL WHERE published_at = 'epoch'")
			fixture.Commit(t, w, fixture.Order("d"))
			f.Settled(t)
			awaitMode(t, r, "wal")
			r.Stop(t)
			if v := f.Verify(t, w.Committed()); v.Duplicates > 0 {
				t.Errorf("%d events were published twice", v.Duplicates)
			}
			if n := r.Metric(t, "walrelay_rows_swept_total"); n != 2 {
				t.Errorf("%v rows were swept, want 2", n)
			}
			if n := strings.Count(r.Log(), "rows were not in the stream"); n != 1 {
				t.Errorf("it was logged %d times", n)
			}
		})
	}
}

// Clearing published_at republishes a row. A row inserted with published_at set is never published.
func TestUnmarkedByHand(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.Set("RELAY_SWEEP_INTERVAL", "1s"))
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")

	w := f.Writer(t)
	fixture.Commit(t, w, fixture.Order("a"))
	f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, published_at) VALUES ('Order', 'quiet', 'created', '{}', now())`)
	f.Settled(t)

	f.DB.Exec(t, "UPDATE outbox SET published_at = NULL WHERE aggregate_id = 'a'")
	f.Settled(t)
	r.Stop(t)
	if v := f.Verify(t, w.Committed()); v.Duplicates != 1 {
		t.Errorf("%d events were published twice, want the one that was unmarked", v.Duplicates)
	}
}

// The reconciliation scan leaves rows that the stream will deliver, however late they are.
func TestReconciliationSkipsStreamedRows(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.Set("RELAY_SWEEP_INTERVAL", "1s"))
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")

	kafka := harness.NewProxy(t)
	r.Stop(t)
	r = f.Relay(t, f.KafkaThrough(kafka)).Ready(t)
	awaitMode(t, r, "wal")

	open := beginLongTx(t, f, 1)[0] // a low id that commits late
	w := f.Writer(t)
	fixture.Commit(t, w, fixture.Order("a"))
	f.Settled(t)

	kafka.Pause()
	for range 20 {
		fixture.Commit(t, w, fixture.Order("b"), fixture.Order("c"))
	}

	rows := open.commit(t)
	fixture.Await(t, "the sweep has seen the rows twice", func() bool {
		return f.DB.Text(t,
			"SELECT count(*) FROM pg_stat_activity WHERE application_name = 'walrelay' AND datname = current_database() AND query ~ 'walrelay:fence'") != "0"
	})

	timing.Sleep(t.Context(), 2500*time.Millisecond) // covers two more scans
	kafka.Resume()
	f.Settled(t)
	r.Stop(t)
	if v := f.Verify(t, append(w.Committed(), rows...)); v.Duplicates > 0 {
		t.Errorf("%d events were published twice", v.Duplicates)
	}
	if n := r.Metric(t, "walrelay_rows_swept_total"); n != 0 {
		t.Errorf("%v rows were swept", n)
	}
}

// If a Kafka outage exceeds the retained WAL limit, the slot is dropped and the events are later
// published from the table.
func TestKafkaOutageExceedsWALLimit(t *testing.T) {
	t.Parallel()
	s := harness.Fresh(t, harness.NoSync())
	f := auto(t, fixture.On(s), fixture.Set("REPLICATION_MAX_RETAINED_WAL", "64MiB"))
	kafka := harness.NewProxy(t)
	r := f.Relay(t, f.KafkaThrough(kafka)).Ready(t)
	awaitMode(t, r, "wal")

	w := f.Writer(t)
	fixture.Commit(t, w, fixture.Order("a"))
	f.Settled(t)

	kafka.Pause()
	load := f.StartLoad(t, oracle.Load{Rows: 20, Until: 2000})
	fill(t, f, 90)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM pg_replication_slots")
	if state(t, f) != "polling" {
		t.Errorf("the stored phase is %s", state(t, f))
	}
	fixture.Contains(t, r.Log(), "cause=retained_wal", "REPLICATION_MAX_RETAINED_WAL")

	fill(t, f, 10)
	timing.Sleep(t.Context(), 2500*time.Millisecond)
	if n := f.DB.Text(t, "SELECT count(*) FROM pg_replication_slots"); n != "0" {
		t.Error("a slot was created although there is a backlog")
	}

	kafka.Resume()
	awaitMode(t, r, "wal")
	committed := append(w.Committed(), load.Stop()...)
	f.Settled(t)
	r.Stop(t)
	v := f.Verify(t, committed)
	t.Logf("written %d, lost %d, duplicates %d", len(committed), len(v.Lost), v.Duplicates)
}

// In wal mode, exceeding the limit logs an alert and keeps the slot.
func TestWALOnlyAlerts(t *testing.T) {
	t.Parallel()
	s := harness.Fresh(t, harness.NoSync())
	f := fixture.New(t, fixture.On(s), fixture.Set("REPLICATION_MAX_RETAINED_WAL", "64MiB"))
	kafka := harness.NewProxy(t)
	r := f.Relay(t, f.KafkaThrough(kafka)).Ready(t)
	awaitMode(t, r, "wal")

	w := f.Writer(t)
	fixture.Commit(t, w, fixture.Order("a"))
	f.Settled(t)

	kafka.Pause()
	fixture.Commit(t, w, fixture.Order("a"))
	fill(t, f, 90)
	r.Await(t, "the database's disk is at risk")

	kafka.Resume()
	f.Settled(t)
	r.Stop(t)
	if v := f.Verify(t, w.Committed()); v.Duplicates > 0 {
		t.Errorf("%d events were published twice", v.Duplicates)
	}
}

// fill writes WAL, in MB.
func fill(t *testing.T, f *fixture.Fixture, mb int) {
	t.Helper()
	for range mb {
		f.DB.Exec(t, "SELECT pg_logical_emit_message(false, 'fill', repeat('x', 1000000))")
	}
}

// If the application deletes its own rows, polling cannot see them. The relay warns once.
func TestWarnsIfApplicationDeletesRows(t *testing.T) {
	t.Parallel()
	f := auto(t)
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")

	for range 5 {
		f.DB.Exec(t,
			`BEGIN; INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', 'a', 'created', '{}'); DELETE FROM outbox; COMMIT`)
	}
	f.Events(t, 5)
	fixture.Await(t, "it was logged", func() bool {
		return r.Metric(t, "walrelay_rows_removed_total") == 5 && strings.Contains(r.Log(), "the application removes rows itself")
	})

	dropSlot(t, f)
	fixture.Await(t, "a second slot is created", func() bool { return strings.Count(r.Log(), "slot created") >= 2 })
	awaitMode(t, r, "wal")
	r.Stop(t)
	if n := strings.Count(r.Log(), "the application removes rows itself"); n != 1 {
		t.Errorf("it was logged %d times", n)
	}
}
