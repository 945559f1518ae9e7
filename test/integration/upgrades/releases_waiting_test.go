package upgrades

import (
	"testing"

	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// Each version releases the paused, dead-lettered and blocked rows that both have stored, while the
// application keeps writing to the paused topic.
func testWaitingRows(t *testing.T, released program) {
	for _, s := range waitingSettings() {
		t.Run(s.String(), func(t *testing.T) {
			t.Parallel()
			f := newTable(t, released, s.mode, s.delivery, fixture.Set("RELAY_AFTER_PUBLISH", s.after),
				fixture.Set("RELAY_KEEP_DEAD_LETTERS", "true"), fixture.Set("POLLING_BATCH_ROWS", "100"), fixture.Set("ROUTER_HEADERS", "message-id={event_id}"))
			topic := f.Service + ".order.placed" // of the load
			w := f.Writer(t)
			r := succession{f: f}
			r.begin(t, released).Ready(t)
			load := f.StartLoad(t, oracle.Load{Writers: 2, Rows: 3, Mixed: true})
			f.More(t, 20)

			for _, change := range released.changes() {
				before := change[0]
				after := change[1]
				before.command(t, f, "pause", "--topic", topic)
				fixture.Commit(t, w, poison("a"), fixture.Order("a"), fixture.Order("b"))
				awaitWaiting(t, f, "= 2", "letter_reason <> 'paused'")
				awaitWaiting(t, f, "> 100", "letter_reason = 'paused'")
				if after == current && s.migrated {
					current.command(t, f, "migrate", "up")
					if released == latestRelease {
						released.command(t, f, "migrate", "up") // as the init container of a replica that is not yet upgraded does
					}
					commit(t, w, "a") // the released version writes to the migrated table
				}

				r.runs.Stop(t)
				if after != current || !s.migrated {
					commit(t, w, "a")
				}
				stored := f.DB.Text(t, "SELECT max(letter) FROM outbox_dead_letter")

				r.begin(t, after).Ready(t)
				commit(t, w, "a", "b")
				awaitWaiting(t, f, "= 4", "letter_reason <> 'paused'")
				awaitWaiting(t, f, "> 20", "letter_reason = 'paused' AND letter > "+stored)
				after.command(t, f, "resume", "--topic", topic)
				fixAndRetry(t, f, after, "a")
				awaitBlocked(t, f, 0)
				commit(t, w, "a")
			}
			r.end(t, append(load.Stop(), w.Committed()...))
		})
	}
}

func waitingSettings() []setting {
	if *all {
		return combinations()
	}
	return []setting{
		{"at-least-once", "wal", "mark", false},
		{"at-least-once", "auto", "delete", true},
		{"at-least-once", "wal", "keep", true},
		{"exactly-once", "wal", "mark", true},
		{"exactly-once", "polling", "delete", false},
	}
}

// awaitWaiting waits until the number of unpublished dead letters with a condition satisfies a comparison.
func awaitWaiting(t *testing.T, f *fixture.Fixture, comparison, condition string) {
	t.Helper()
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "t",
		"SELECT count(*) "+comparison+" FROM outbox_dead_letter WHERE letter_done_at IS NULL AND "+condition)
}
