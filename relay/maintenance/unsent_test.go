package maintenance

import (
	"fmt"
	"log/slog"
	"math"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/postgres/slot"
	"walrelay/test/storetest"
)

const plainOutbox = `CREATE TABLE outbox (id bigserial PRIMARY KEY, event_id uuid NOT NULL DEFAULT gen_random_uuid(), aggregate_type text, aggregate_id text,
	event_type text, payload jsonb, created_at timestamptz DEFAULT now(), published_at timestamptz)`

func retentionOf(r *storetest.Rig, streamed func() (pglogrepl.LSN, bool)) *retention {
	return newRetention(Options{Outbox: *r.Outbox, Retention: time.Hour, IsLeader: func() bool { return true }, Streamed: streamed,
		Registry: prometheus.NewRegistry(), Log: slog.New(slog.DiscardHandler)})
}

func TestRowsThatTheStreamHasNotReadStay(t *testing.T) {
	r := storetest.New(t, plainOutbox+"; INSERT INTO outbox (aggregate_id, published_at) VALUES ('read', 'epoch')")
	ret := retentionOf(r, func() (pglogrepl.LSN, bool) { return math.MaxUint64, true })
	storetest.Must(t, ret.prepare(t.Context(), r.Conn))

	r.Exec(t, "INSERT INTO outbox (aggregate_id, published_at) VALUES ('unread', 'epoch')")
	storetest.Must(t, ret.deleteRows(t.Context(), r.Conn, r.Outbox.Table))
	r.Expect(t, "SELECT aggregate_id FROM outbox", "unread")
}

func TestLaggingStreamIsNoFailure(t *testing.T) {
	r := storetest.New(t, plainOutbox+"; INSERT INTO outbox (aggregate_id, published_at) VALUES ('read', 'epoch')")
	name := r.List(t, "SELECT slot_name FROM pg_create_logical_replication_slot(current_database(), 'pgoutput', true)")
	r.Outbox.Names = slot.NewNames(name, "walrelay")
	r.Exec(t, "INSERT INTO outbox (aggregate_id, published_at) VALUES ('unread', 'epoch')")

	// Other slots of the server can hold back catalog_xmin.
	want := r.List(t, `SELECT aggregate_id FROM outbox o, pg_replication_slots
		WHERE slot_name = current_database() AND (aggregate_id = 'unread' OR age(o.xmin) <= age(catalog_xmin)) ORDER BY id`)
	calls := 0
	ret := retentionOf(r, func() (pglogrepl.LSN, bool) { calls++; return 0, calls < 3 }) // that ends the wait
	storetest.Must(t, ret.roundOn(t.Context(), r.Conn))
	r.Expect(t, "SELECT aggregate_id FROM outbox ORDER BY id", want)
}

func TestPartitionThatTheStreamHasNotReadStays(t *testing.T) {
	d := newDaily(t)
	name := d.db.Text(t, "SELECT current_database()")
	if _, err := d.conn.Exec(t.Context(), "SELECT pg_create_logical_replication_slot($1, 'pgoutput', true)", name); err != nil {
		t.Fatal(err)
	}
	d.db.Exec(t, d.insertSQL(10, "SENT"))

	calls := 0
	d.outbox.Names = slot.NewNames(name, "walrelay")
	d.streamed = func() (pglogrepl.LSN, bool) { calls++; return 0, calls < 3 }
	storetest.Must(t, d.roundOn(t.Context(), d.conn))
	if n := d.db.Text(t, "SELECT count(*) FROM outbox"); n != "10" {
		t.Errorf("%s rows are left, want 10", n)
	}
}

func TestPollingKeepsRowsThatHaveGotTheDefault(t *testing.T) {
	r := storetest.New(t, plainOutbox+`; ALTER TABLE outbox ALTER published_at SET DEFAULT now();
		INSERT INTO outbox (aggregate_id, created_at, published_at)
		VALUES ('default', '2020-01-01', '2020-01-01'), ('sent', '2020-01-01', '2020-01-01 00:00:00.002')`)
	storetest.Must(t, retentionOf(r, nil).roundOn(t.Context(), r.Conn))
	r.Expect(t, "SELECT aggregate_id FROM outbox", "default")
}

func TestOldZeroTimesAreReportedAndReadOnce(t *testing.T) {
	const rows = 5 * retentionBatch
	r := storetest.New(t, plainOutbox+fmt.Sprintf("; INSERT INTO outbox (published_at) SELECT '0001-01-01' FROM generate_series(1, %d)", rows))
	ret := retentionOf(r, nil)
	storetest.Must(t, ret.prepare(t.Context(), r.Conn))

	for round, want := range []int{6, 2} {
		r.Exec(t, "INSERT INTO outbox (published_at) VALUES ('2020-01-01')")
		statements := 0
		ret.isLeader = func() bool { statements++; return true }
		ret.foundUnsent = false
		storetest.Must(t, ret.deleteRows(t.Context(), r.Conn, r.Outbox.Table))
		ret.reportUnsent()

		r.Expect(t, "SELECT count(*) FROM outbox", fmt.Sprint(rows))
		if statements != want || ret.problem() == nil {
			t.Errorf("round %d has run %d statements, want %d, and reports %v", round, statements, want, ret.problem())
		}
	}
}
