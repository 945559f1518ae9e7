package delivery

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// followLimit is the time allowed for an idle outbox's slot to advance past unrelated WAL.
const followLimit = 15 * time.Second

// The slot of an idle outbox advances past unrelated WAL without a heartbeat table.
func TestIdleOutboxOnABusyServer(t *testing.T) {
	for _, other := range []bool{false, true} {
		name := "same database"
		if other {
			name = "other database"
		}

		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t)
			busy := f.DB
			if other {
				busy = f.DB.Server.Database(t)
			}

			busy.Exec(t, "CREATE TABLE busy (n bigint)")
			r := f.Relay(t).Ready(t)
			ctx, cancel := context.WithCancel(t.Context())
			writer := busy.Connect(t)
			ended := make(chan error, 1)
			go func() {
				for ctx.Err() == nil {
					if _, err := writer.Exec(context.WithoutCancel(ctx), "INSERT INTO busy SELECT generate_series(1, 100)"); err != nil {
						ended <- err
						return
					}
				}
				ended <- nil
			}()

			for range 2 {
				written := f.DB.Text(t, "SELECT pg_current_wal_lsn()")
				f.DB.Eventually(fixture.Within(t, followLimit), t, "t",
					"SELECT confirmed_flush_lsn >= '"+written+"' FROM pg_replication_slots WHERE slot_name = '"+f.Slot+"'")
			}

			cancel()
			if err := <-ended; err != nil {
				t.Error(err)
			}
			r.Stop(t)
		})
	}
}

// An idle relay runs one query every five seconds, including monitoring.
func TestIdleRelayQueryRate(t *testing.T) {
	t.Parallel()
	s := harness.Fresh(t, harness.NoSync(), harness.Setting("log_statement", "all"), harness.Setting("log_line_prefix", "%n %a|"))
	f := fixture.New(t, fixture.On(s), fixture.Set("RELAY_MODE", "auto"))
	r := f.Binary(t).Ready(t)
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) VALUES ('Order', '1', 'created')")
	f.Events(t, 1)
	f.Settled(t)

	// The server writes some WAL of its own at irregular times, and the relay confirms it.
	confirms := func(s harness.Statement) bool {
		return strings.Contains(s.Text, "walrelay:standbys") || strings.Contains(s.Text, "walrelay:slot-write")
	}

	var all, idle []harness.Statement
	fixture.Await(t, "five statements in a row were status queries", func() bool {
		// Ignore the connection with which the relay checks where DATABASE_URL leads.
		all = slices.DeleteFunc(s.Statements(t, "walrelay"), func(s harness.Statement) bool { return strings.Contains(s.Text, "walrelay:settings") })
		idle = slices.DeleteFunc(slices.Clone(all), confirms)
		idle = idle[max(0, len(idle)-5):]
		return !slices.ContainsFunc(idle, func(s harness.Statement) bool { return !strings.Contains(s.Text, "walrelay:watch") })
	})
	if span := idle[4].At - idle[0].At; span < 4*4.9 {
		t.Errorf("five statements in %.1f s: %v", span, idle)
	}

	// A relay whose own writes caused further confirmations would make one or two a second.
	confirmations := slices.DeleteFunc(all, func(s harness.Statement) bool { return !confirms(s) || s.At < idle[0].At })
	if len(confirmations) > 10 {
		t.Errorf("%d statements to confirm WAL while idle: %v", len(confirmations), confirmations)
	}
	r.Stop(t)
}
