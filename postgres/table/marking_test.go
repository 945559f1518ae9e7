package table_test

import (
	"context"
	"testing"
	"time"

	"walrelay/test/storetest"
)

func TestPendingByStatus(t *testing.T) {
	r := storetest.New(t, `CREATE TABLE outbox (id bigint PRIMARY KEY, event_id uuid NOT NULL DEFAULT gen_random_uuid(), aggregate_type text,
		aggregate_id text, event_type text, payload jsonb, status text, ready boolean)`,
		"OUTBOX_PENDING=status=new,status=again,ready=true", "OUTBOX_PUBLISHED=status=sent")
	for values, want := range map[string]bool{"'new', true": true, "'again', true": true, "'sent', true": false, "NULL, true": false, "'new', false": false} {
		r.Exec(t, "DELETE FROM outbox; INSERT INTO outbox (id, status, ready) VALUES (1, "+values+")")
		if pending, err := r.Outbox.HasPending(t.Context(), r.Conn, r.Info); err != nil || pending != want {
			t.Errorf("a row with %s is pending: %t, %v; want %t", values, pending, err, want)
		}
	}
}

func TestFloorStopsAtAPendingRow(t *testing.T) {
	r := storetest.New(t, "")
	ctx := t.Context()
	r.Exec(t, `DROP INDEX outbox_unpublished; ALTER TABLE outbox SET (fillfactor = 48);
		INSERT INTO outbox (aggregate_type, aggregate_id, event_type, published_at)
		SELECT '', '', '', CASE WHEN n NOT IN (3, 5) THEN now() END FROM generate_series(1, 6) n`)
	r.Inspect(t)
	expectPolled := func(want string) {
		t.Helper()
		limited, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		storetest.Must(t, r.Outbox.RaiseFloor(limited, r.Conn, r.Info, context.Context.Err))
		r.Expect(t, "/* walrelay:above */ SELECT id FROM outbox WHERE "+r.Outbox.PendingAboveFloorSQL(r.Info)+" ORDER BY id", want)
	}

	expectPolled("3 5")
	r.Exec(t, "UPDATE outbox SET published_at = NULL WHERE id = 1")
	expectPolled("3 5")
	storetest.Must(t, r.Outbox.RecheckFloor(ctx, r.Conn, r.Info))
	expectPolled("1 3 5")

	// The search continues in the next range of ids.
	r.Exec(t, `UPDATE outbox SET published_at = now(); SELECT setval(pg_get_serial_sequence('outbox', 'id'), 999999);
		INSERT INTO outbox (aggregate_type, aggregate_id, event_type) VALUES ('', '', '')`)
	expectPolled("1000000")
	if floor := r.Outbox.Floor(r.Info).ID(); floor != 1_000_000 {
		t.Errorf("the floor is %d, want that of the only pending row", floor)
	}
}
