package slot

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// The walsender of a killed relay keeps waiting for a long transaction, and its slot has no position meanwhile.
func TestKillWhileTheSlotIsCreated(t *testing.T) {
	for _, mode := range []string{"auto", "wal"} {
		t.Run(mode, func(t *testing.T) { // not in parallel, because the transaction delays every new slot of the server
			f := auto(t, fixture.Set("RELAY_MODE", mode))
			job := f.DB.Connect(t)
			if _, err := job.Exec(t.Context(), "BEGIN; SELECT pg_current_xact_id()"); err != nil {
				t.Fatal(err)
			}

			killed := f.Binary(t)
			f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1",
				"SELECT count(*) FROM pg_replication_slots s JOIN pg_stat_activity a ON a.pid = s.active_pid "+
					"WHERE a.wait_event = 'transactionid' AND s.slot_name = '"+f.Slot+"'")
			killed.Kill(t)

			w := f.Writer(t)
			fixture.Commit(t, w, fixture.Order("1"))
			r := f.Relay(t)
			if mode == "auto" {
				f.Events(t, 1)
			} else { // this mode waits for the slot, with or without the kill
				r.Await(t, "standby")
			}
			fixture.Await(t, "the transaction is old enough for doctor to name it", func() bool {
				return strings.Contains(fmt.Sprint(f.Doctor(t)), "slot creation would wait for")
			})

			// Only the transaction needs an action.
			fixture.Contains(t, fmt.Sprint(f.Doctor(t)), `slot ok note: "`+f.Slot+`" is still being created`)

			if _, err := job.Exec(t.Context(), "COMMIT"); err != nil {
				t.Fatal(err)
			}
			awaitMode(t, r, "wal")

			fixture.Commit(t, w, fixture.Order("1"))
			f.Events(t, 2)
			if got := fmt.Sprint(f.Doctor(t)); strings.Contains(got, "still being created") {
				t.Errorf("doctor takes the slot for unfinished: %s", got)
			}

			r.Stop(t)
			if n := len(f.ReadAll(t)); n != 2 {
				t.Errorf("Kafka has %d records, want 2", n)
			}
		})
	}
}
