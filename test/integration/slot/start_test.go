package slot

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// On an empty table, auto mode starts streaming.
func TestStartsFromNothing(t *testing.T) {
	t.Parallel()
	f := auto(t)
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")
	if got := state(t, f); got != "streaming" {
		t.Errorf("the stored phase is %s", got)
	}

	w := f.Writer(t)
	fixture.Commit(t, w, fixture.Order("a"), fixture.Order("b"))
	f.Settled(t)
	r.Stop(t)
	if v := f.Verify(t, w.Committed()); v.Duplicates > 0 {
		t.Errorf("%d events were published twice", v.Duplicates)
	}
	if n := r.Metric(t, "walrelay_mode_changes_total"); n > 2 {
		t.Errorf("%v changes of the mode", n)
	}
}

// Existing rows and concurrent inserts are each published once, in every mode.
func TestExistingRowsArePublished(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"auto", "wal", "polling"} {
		for _, after := range []string{"mark", "delete"} {
			t.Run(mode+"/"+after, func(t *testing.T) {
				t.Parallel()
				f := auto(t, fixture.Set("RELAY_MODE", mode), fixture.Set("RELAY_AFTER_PUBLISH", after))
				w := f.Writer(t)
				for range 30 {
					fixture.Commit(t, w, fixture.Order("1"), fixture.Order("2"), fixture.Order("3"), fixture.Order("4"), fixture.Order("5"))
				}

				load := f.StartLoad(t, oracle.Load{Rows: 3})
				r := f.Relay(t).Ready(t)
				f.Events(t, 600)
				if mode != "polling" {
					awaitMode(t, r, "wal")
					f.Events(t, 900)
				}

				committed := append(w.Committed(), load.Stop()...)
				f.Settled(t)
				r.Stop(t)
				if v := f.Verify(t, committed); v.Duplicates > 0 {
					t.Errorf("%d events were published twice", v.Duplicates)
				}
			})
		}
	}
}

// With too many existing rows, the first start fails and reports their number, their age and the
// RELAY_EXISTING_ROWS choices.
func TestLargeBacklogRequiresDecision(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"auto", "wal", "polling"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := auto(t, fixture.Set("RELAY_MODE", mode))
			f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, created_at)
				SELECT 'Order', (n % 100)::text, 'created', '{}', '2020-02-02 02:02:02Z' FROM generate_series(1, 10001) n`)
			err := f.Relay(t).Wait(t)
			fixture.Contains(t, fmt.Sprint(err), "more than 10000 unpublished rows", "2020-02-02T02:02:02Z", "RELAY_EXISTING_ROWS=publish", "RELAY_EXISTING_ROWS=skip")
			if got := state(t, f); got != "none" {
				t.Errorf("the stored phase is %s", got)
			}

			f.Setenv("RELAY_EXISTING_ROWS", "skip")
			r := f.Relay(t).Ready(t)
			if mode != "polling" {
				awaitMode(t, r, "wal")
			}
			f.Settled(t)

			w := f.Writer(t)
			fixture.Commit(t, w, fixture.Order("a"))
			f.Events(t, 1)
			f.Settled(t)
			r.Stop(t)
			f.Verify(t, w.Committed()) // none of the pre-existing rows is on Kafka

			// The check applies only to a table's first start.
			f.DB.Exec(t, "UPDATE outbox SET published_at = NULL WHERE id <= 10001")
			f.Setenv("RELAY_SWEEP_INTERVAL", "1s")
			f.Setenv("RELAY_EXISTING_ROWS", "")
			r = f.Relay(t).Ready(t)
			f.Settled(t)
			r.Stop(t)
			f.Verify(t, f.Rows(t))
		})
	}
}

// Skipping also works with 32-bit ids.
func TestExistingRowsOfANarrowTable(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.Set("RELAY_EXISTING_ROWS", "skip"))
	f.DB.Exec(t, "ALTER TABLE outbox ALTER id TYPE integer")
	f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) SELECT 'Order', n::text, 'created', '{}' FROM generate_series(1, 3) n`)
	r := f.Relay(t).Ready(t)
	f.Settled(t)

	w := f.Writer(t)
	fixture.Commit(t, w, fixture.Order("a"))
	f.Events(t, 1)
	r.Stop(t)
	f.Verify(t, w.Committed())
}

// RELAY_EXISTING_ROWS=publish drains a large backlog before switching to streaming.
func TestExistingRowsHoweverMany(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.Set("RELAY_EXISTING_ROWS", "publish"))
	f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload)
		SELECT 'Order', (n % 100)::text, 'created', '{}' FROM generate_series(1, 60000) n`)
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")
	f.Settled(t)
	r.Stop(t)
	if v := f.Verify(t, f.Rows(t)); v.Duplicates > 0 {
		t.Errorf("%d events were published twice", v.Duplicates)
	}
}

// An existing slot with no stored state is used as it is. The reconciliation scan finds older rows.
func TestASlotWithoutAState(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.Set("RELAY_SWEEP_INTERVAL", "1s"))
	w := f.Writer(t)
	fixture.Commit(t, w, fixture.Order("a"))
	f.DB.Exec(t, "SELECT pg_create_logical_replication_slot('"+f.Slot+"', 'pgoutput')")
	fixture.Commit(t, w, fixture.Order("b"))
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")
	f.Settled(t)
	r.Stop(t)
	if v := f.Verify(t, w.Committed()); v.Duplicates > 0 {
		t.Errorf("%d events were published twice", v.Duplicates)
	}
}

// Without walrelay_state the relay cannot switch modes, and logs why.
func TestWithoutAState(t *testing.T) {
	t.Parallel()
	f := auto(t)
	f.UseRelayRole(t)
	f.DB.Exec(t, "DROP TABLE walrelay_state")
	w := f.Writer(t)
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")

	fixture.Commit(t, w, fixture.Order("a"))
	f.Settled(t)
	fixture.Contains(t, r.Log(), "cannot change between the WAL and polling", "walrelay migrate up")
	dropSlot(t, f)
	fixture.Contains(t, fmt.Sprint(r.Wait(t)), "is gone, as after a switchover", "start walrelay again")
	f.Verify(t, w.Committed())

	// If it cannot stream at startup, it polls until restarted.
	fixture.Commit(t, w, fixture.Order("b"))
	p := f.Relay(t).Ready(t)
	awaitMode(t, p, "polling")
	f.Settled(t)
	p.Await(t, "polling for as long as this process runs")
	p.Stop(t)
	if v := f.Verify(t, w.Committed()); v.Duplicates > 0 {
		t.Errorf("%d events were published twice", v.Duplicates)
	}
}

func TestCreatingThePublicationIsNoFailure(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.Superuser())
	f.DB.Exec(t, `DROP PUBLICATION IF EXISTS "`+f.Slot+`"`)
	r := streaming(t, f)
	fixture.Contains(t, r.Log(), "publication created")
	if last := r.Status().Last; last != nil || strings.Contains(r.Log(), "session ended") {
		t.Errorf("the first start reports a failure (%v):\n%s", last, r.Log())
	}
}
