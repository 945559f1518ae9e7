package maintenance

import (
	"fmt"
	"log/slog"
	"math"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/prometheus/client_golang/prometheus"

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
