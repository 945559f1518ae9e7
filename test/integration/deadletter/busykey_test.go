package deadletter

import (
	"fmt"
	"strconv"
	"testing"

	"walrelay/test/integration/fixture"
)

// A key has many failed events of one topic, and as many events of another, which those do not block. Neither the
// relay nor a command may search all of the former for each of the latter, or read the failed events of other keys for each batch.
func TestBusyKeyReadsEachDeadLetterFewTimes(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ each, keys, others, batch int }{
		"one key":           {each: 1500, keys: 1, batch: 2000},
		"several keys":      {each: 1500, keys: 3, batch: 2000},
		"beside other keys": {each: 300, keys: 1, others: 6000, batch: 3},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("POLLING_BATCH_ROWS", strconv.Itoa(c.batch)))
			insert := func(rows int, key, eventType, reason string) {
				f.DB.Exec(t, fmt.Sprintf(`INSERT INTO outbox_dead_letter
					(id, event_id, aggregate_type, aggregate_id, event_type, created_at, letter_key, letter_topic, letter_reason)
					SELECT nextval('outbox_id_seq'), gen_random_uuid(), 'Order', %[2]s, '%[3]s', now(), %[2]s, '%[5]s.order.%[3]s', '%[4]s'
					FROM generate_series(1, %[1]d) n`, rows, key, eventType, reason, f.Service))
			}

			busy := fmt.Sprint("'tenant-' || n % ", c.keys)
			insert(c.others, "n", "created", "poison")
			insert(c.each, busy, "shipped", "poison")
			insert(c.each, busy, "created", "behind")
			last := f.DB.Text(t, "SELECT event_id FROM outbox_dead_letter WHERE letter_reason = 'poison' ORDER BY letter DESC LIMIT 1")

			before := 0
			check := func(what string) {
				const limit = 80
				total := deadLettersRead(t, f)
				read := (total - before) / (2*c.each + c.others)
				before = total
				t.Logf("%s has read each dead letter %d times", what, read)
				if read > limit {
					t.Errorf("want at most %d", limit)
				}
			}

			for _, args := range [][]string{{"list", "--json"}, {"show", last}, {"retry", "--dry-run", "--event-type", "shipped"}} {
				f.Walrelay(t, 0, append([]string{"dead-letter"}, args...)...)
				check(args[0])
			}

			r := f.Relay(t).Ready(t)
			f.Events(t, c.each)
			r.Stop(t)
			check("the relay")
			if before == 0 {
				t.Error("PostgreSQL has counted no reads")
			}
		})
	}
}

// deadLettersRead waits until walrelay's backends have exited, and so reported their counters.
func deadLettersRead(t *testing.T, f *fixture.Fixture) int {
	t.Helper()
	awaitText(t, f, "0", "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'walrelay'")
	rows, err := strconv.Atoi(f.DB.Text(t, "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables WHERE relname = 'outbox_dead_letter'"))
	if err != nil {
		t.Fatal(err)
	}
	return rows
}
