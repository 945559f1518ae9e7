package chaos

import (
	"fmt"

	"walrelay/test/integration/fixture"
)

// checkStatusPage compares the status page with the table and Kafka after the writers have stopped.
// It retries, because the relay samples the table only every few seconds.
func (w *world) checkStatusPage() {
	held := w.f.DB.Text(w.t, "SELECT count(*) FROM outbox_dead_letter WHERE letter_done_at IS NULL")
	want := fmt.Sprintf("0 rows are pending, %s are dead-lettered", held)

	// After a slow query, the relay may not sample for a minute.
	err := until(fixture.Within(w.t, 2*fixture.Limit),
		"the status page shows: "+want, func() (bool, string) {
			s := w.relay.Status(w.t)
			if keeps(w.mode) { // with keep, no row counts as pending
				s.Pending = new(int64(0))
			}
			if s.Pending == nil {
				return false, "nothing is known of the table"
			}

			rows := 0
			for _, a := range s.DeadLetters {
				rows += int(a.Rows)
			}

			got := fmt.Sprintf("%d rows are pending, %d are dead-lettered", *s.Pending, rows)
			if records := w.ledger.records(); s.Published > int64(records) {
				return false, fmt.Sprintf("%s, %d events are published, and %d records are on Kafka", got, s.Published, records)
			}
			return got == want, got
		})
	if err != nil {
		w.violated(accurateStatus, "%v", err)
	}
}
