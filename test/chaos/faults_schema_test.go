package chaos

import (
	"math/rand/v2"
	"time"

	"walrelay/test/integration/fixture"
)

// schemaFaults alter the outbox table under load without breaking the application's INSERT. The
// relay must handle both the change and its reversal.
func schemaFaults() []fault {
	return []fault{
		{"column added", short, anyMode, func(w *world, r *rand.Rand) {
			w.alter(r, "column added", "ADD COLUMN tenant text NOT NULL DEFAULT 'none'", "DROP COLUMN tenant")
		}},
		{"column renamed", short, anyMode, func(w *world, r *rand.Rand) {
			w.alter(r, "column renamed", "RENAME COLUMN created_at TO happened_at", "RENAME COLUMN happened_at TO created_at")
		}},
		{"column of another type", short, anyMode, func(w *world, r *rand.Rand) {
			change := "ALTER COLUMN payload TYPE text"
			revert := "ALTER COLUMN payload TYPE jsonb USING payload::jsonb"
			if r.IntN(2) == 0 {
				change = "ALTER COLUMN aggregate_id TYPE varchar(64)"
				revert = "ALTER COLUMN aggregate_id TYPE text"
			}
			w.alter(r, "column of another type", change, revert)
		}},
	}
}

// alter applies a schema change, waits until rows written after it are published, and reverts it.
// If the relays are down during the change, they resume with rows of the old schema.
func (w *world) alter(r *rand.Rand, kind, change, revert string) {
	d := w.between(r, time.Second, 10*time.Second)
	down := r.IntN(2) == 0
	w.inject(kind, "%s, for %v; while the relay is down: %v", change, d.Round(time.Millisecond), down)
	if down {
		w.checkRunning()
		w.peer.Stop(w.t)
		w.relay.Kill(w.t)
		w.awaitWrites(w.ledger.committed())
	}

	w.f.DB.Exec(w.t, "ALTER TABLE outbox "+change)
	if down {
		w.start()
		w.peer = w.spawn()
	}

	n := w.ledger.committed()
	w.sustain(r, d)
	w.awaitWrites(n)
	w.recovered()
	w.f.DB.Exec(w.t, "ALTER TABLE outbox "+revert)
}

// awaitWrites waits until more than n events are committed.
func (w *world) awaitWrites(n int) {
	w.t.Helper()
	err := until(fixture.Within(w.t, fixture.Limit), "the services write", func() (bool, string) { return w.ledger.committed() > n, "they do not" })
	if err != nil {
		w.t.Fatal(err)
	}
}
