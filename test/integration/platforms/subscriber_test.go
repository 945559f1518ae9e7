package platforms

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// insertOrderSQL takes the place of the fixture's writer, whose own table a subscriber lacks.
const insertOrderSQL = "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '1', 'created', '{}')"

// subscribe creates a database on the server that replicates the given tables of blue, and whose
// relay publishes to the same topics.
func subscribe(t *testing.T, server *harness.Server, blue *fixture.Fixture, tables string, opts ...fixture.Option) *fixture.Fixture {
	t.Helper()
	green := fixture.New(t, append(opts, fixture.On(server), fixture.Set("ROUTER_SERVICE", blue.Service))...)
	green.DB.Exec(t, "TRUNCATE walrelay_migrations")
	blue.DB.Exec(t, "CREATE PUBLICATION move FOR "+tables)
	green.DB.Exec(t, "CREATE SUBSCRIPTION move CONNECTION "+postgres.Literal(blue.DB.URL())+" PUBLICATION move WITH (slot_name = "+blue.DB.Name+"_move)")
	t.Cleanup(func() { dropSubscription(t, green) })
	green.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM pg_subscription_rel WHERE srsubstate NOT IN ('s', 'r')")
	return green
}

func dropSubscription(t *testing.T, green *fixture.Fixture) {
	t.Helper()
	ctx := context.WithoutCancel(t.Context()) // also runs as a cleanup
	conn, err := pgx.Connect(ctx, green.DB.URL())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(ctx)
	if _, err := conn.Exec(ctx, "DROP SUBSCRIPTION IF EXISTS move"); err != nil {
		t.Error(err)
	}
}

// The steps of docs/operate/moving.md publish each event once, with increasing positions.
func TestBlueGreenCutover(t *testing.T) {
	t.Parallel()
	blueServer := harness.Fresh(t, harness.NoSync(), harness.Setting("max_replication_slots", "40"), harness.Setting("max_wal_senders", "40"))
	greenServer := harness.Fresh(t, harness.NoSync(), harness.Setting("max_replication_slots", "40"), // each subscription has several workers
		harness.Setting("max_logical_replication_workers", "16"), harness.Setting("max_worker_processes", "24"))

	for value, setting := range map[string]string{"auto": "RELAY_MODE", "polling": "RELAY_MODE", "exactly-once": "RELAY_DELIVERY", "keep": "RELAY_AFTER_PUBLISH"} {
		t.Run(value, func(t *testing.T) {
			t.Parallel()
			option := fixture.Set(setting, value)
			blue := fixture.New(t, fixture.On(blueServer), option)
			publish := func(f *fixture.Fixture, total int) {
				f.DB.Exec(t, insertOrderSQL)
				blue.Events(t, total)
			}

			old := blue.Relay(t).Ready(t)
			publish(blue, 1)
			green := subscribe(t, greenServer, blue, "ALL TABLES", option)
			next := green.Relay(t)
			next.Await(t, "a relay here waits")
			if got := finding(t, green, "subscriber"); got.Status != "warn" {
				t.Errorf("doctor reports %+v", got)
			}

			publish(blue, 2)
			old.Stop(t)
			end := blue.DB.Text(t, "SELECT pg_current_wal_lsn()")
			blue.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1", "SELECT count(*) FROM pg_stat_replication "+
				"JOIN pg_replication_slots ON active_pid = pid WHERE slot_name = '"+blue.DB.Name+"_move' AND replay_lsn >= '"+end+"'")

			green.DB.Exec(t, "SELECT setval(pg_get_serial_sequence('outbox', 'id'), 2)")
			if value == "keep" {
				green.DB.Exec(t, "SELECT pg_create_logical_replication_slot('"+green.Slot+"', 'pgoutput')")
			}

			dropSubscription(t, green)
			fixture.Contains(t, green.Walrelay(t, 0, "accept", "--yes"), "may be a copy")
			if next.Ready(t); value != "polling" {
				next.Await(t, "msg=streaming")
			}

			publish(green, 3)
			next.Stop(t)
			var positions []string
			for _, record := range blue.Events(t, 3) { // one key, so a duplicate would precede the last event
				position, _ := harness.HeaderOf(record, "position")
				positions = append(positions, position)
			}
			if len(positions) != 3 || value != "polling" && !slices.IsSorted(positions) {
				t.Errorf("positions %q, want three in order", positions)
			}
		})
	}
}

// A subscriber may be the only place where a relay runs, so it publishes after a warning.
func TestSubscriptionWithoutRelayTables(t *testing.T) {
	t.Parallel()
	blue := fixture.New(t, fixture.On(harness.Fresh(t)))
	green := subscribe(t, harness.Fresh(t), blue, "TABLE outbox")
	green.UseRelayRole(t)
	r := green.Relay(t).Ready(t)
	r.Await(t, "every event is published twice")

	fixture.Commit(t, blue.Writer(t), fixture.Order("1"))
	blue.Events(t, 1)
	r.Stop(t)
	fix := fmt.Sprint(finding(t, green, "subscriber").Fix)
	if !strings.Contains(fix, "walrelay_state") || !strings.Contains(fix, "outbox_dead_letter") {
		t.Errorf("doctor does not name the omitted tables: %s", fix)
	}
}

// Blue's old slot holds the inserts that green has published and replicated back. The manual's steps for the return drop it.
func TestReturnToBlue(t *testing.T) {
	t.Parallel()
	for _, delivery := range []string{"at-least-once", "exactly-once"} {
		t.Run(delivery, func(t *testing.T) {
			t.Parallel()
			options := []fixture.Option{fixture.Set("RELAY_MODE", "auto"), fixture.Set("RELAY_DELIVERY", delivery), fixture.Set("REPLICATION_SLOT", "walrelay")}
			blue := fixture.New(t, append(options, fixture.On(harness.Fresh(t)))...)
			publish := func(f *fixture.Fixture, total int) {
				r := f.Relay(t)
				r.Await(t, "msg=streaming")
				f.DB.Exec(t, "SELECT setval(pg_get_serial_sequence('outbox', 'id'), max(id)) FROM outbox")
				f.DB.Exec(t, insertOrderSQL)
				blue.Events(t, total)
				r.Stop(t)
			}

			publish(blue, 1)
			green := subscribe(t, harness.Fresh(t), blue, "ALL TABLES", options...)
			dropSubscription(t, green)

			green.DB.Exec(t, "CREATE PUBLICATION back FOR ALL TABLES")
			blue.DB.Exec(t, "CREATE SUBSCRIPTION move CONNECTION "+postgres.Literal(green.DB.URL())+" PUBLICATION back WITH (copy_data = false)")
			t.Cleanup(func() { dropSubscription(t, blue) })
			green.Walrelay(t, 0, "accept", "--yes")
			publish(green, 2)
			green.DB.Exec(t, insertOrderSQL) // stays pending
			blue.DB.Eventually(fixture.Within(t, fixture.Limit), t, "3", "SELECT count(*) FROM outbox")

			dropSubscription(t, blue)
			blue.Walrelay(t, 0, "slot", "drop", "--yes")
			blue.Walrelay(t, 0, "accept", "--yes")
			publish(blue, 4)
			blue.Walrelay(t, 0, "audit")
			green.Walrelay(t, 0, "slot", "drop", "--yes")
			if n := len(blue.ReadAll(t)); n != 4 {
				t.Errorf("Kafka has %d records, want 4", n)
			}
		})
	}
}
