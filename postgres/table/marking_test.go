package table_test

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"walrelay/postgres/table"
	"walrelay/test/storetest"
)

// markSQL tells the rows that a statement has marked from those that were marked before.
const markSQL = "SELECT id || CASE WHEN published_at IS NULL THEN '' WHEN published_at = 'epoch' THEN '-' ELSE '+' END FROM outbox ORDER BY id"

// inPartitions gives rows 1 and 2 the same ctid. Its filler decides on which page a row is.
const inPartitions = `CREATE TABLE outbox (id bigint PRIMARY KEY, event_id uuid NOT NULL DEFAULT gen_random_uuid(), aggregate_type text,
		aggregate_id text, event_type text, payload jsonb, published_at timestamptz, filler text) PARTITION BY LIST (id);
	ALTER TABLE outbox ALTER filler SET STORAGE PLAIN;
	CREATE TABLE first PARTITION OF outbox FOR VALUES IN (1);
	CREATE TABLE others PARTITION OF outbox DEFAULT`

func TestMarkingWithoutPublishing(t *testing.T) {
	r := storetest.New(t, inPartitions)
	r.Info.Definition.Filter = "id <> 5"
	fill := func(t *testing.T) {
		r.Exec(t, "TRUNCATE outbox; INSERT INTO outbox (id, published_at) SELECT n, CASE n WHEN 4 THEN 'epoch'::timestamptz END FROM generate_series(1, 6) n")
	}

	t.Run("listed rows", func(t *testing.T) {
		fill(t)
		defer r.Lock(t, "outbox", "id = 3")()
		listed := table.Located{IDs: []string{"1", "3", "4", "5", "6"}}
		_, err := r.Replaced().MarkUnlocked(t.Context(), r.Conn, r.Info, listed)
		storetest.ExpectGuard(t, "MarkUnlocked", err)

		if n, err := r.Outbox.MarkUnlocked(t.Context(), r.Conn, r.Info, listed); err != nil || n != 2 {
			t.Errorf("MarkUnlocked = %d, %v; want 2", n, err)
		}
		r.Expect(t, markSQL, "1+ 2 3 4- 5 6+")
	})

	t.Run("pages", func(t *testing.T) {
		r.Exec(t, `TRUNCATE outbox; INSERT INTO outbox (id, published_at, filler)
			SELECT n, CASE n WHEN 4 THEN 'epoch'::timestamptz END, repeat('x', 3000) FROM generate_series(2, 10) n`) // two on each page
		ids, err := r.Outbox.PendingInPages(t.Context(), r.Conn, r.Info, 1, 3)
		if slices.Sort(ids); err != nil || strings.Join(ids, " ") != "6 7" {
			t.Errorf("PendingInPages = %v, %v; want 6 and 7", ids, err)
		}

		_, err = r.Outbox.MarkUnlocked(t.Context(), r.Conn, r.Info, table.Located{IDs: []string{"3", "6", "8"}, FirstPage: 1, EndPage: 3})
		storetest.Must(t, err)
		r.Expect(t, markSQL, "2 3 4- 5 6+ 7 8 9 10")
	})

	// skipAfter makes a change that the UPDATE sees, but not the earlier search for pending rows.
	skipAfter := func(t *testing.T, change string) error {
		fill(t)
		o := *r.Outbox
		o.OID = r.Info.TableOID
		tx, err := r.Conn.Begin(t.Context())
		storetest.Must(t, err)
		defer tx.Rollback(t.Context())
		_, err = tx.Exec(t.Context(), change)
		storetest.Must(t, err)

		if err := o.SkipPending(t.Context(), r.Conn, r.Info, slog.New(slog.DiscardHandler), func() error { return nil }); err != nil {
			return err
		}
		return tx.Commit(t.Context())
	}

	t.Run("existing rows", func(t *testing.T) {
		storetest.Must(t, skipAfter(t, `INSERT INTO public.outbox (id) VALUES (7);
			UPDATE public.outbox SET published_at = CASE id WHEN 3 THEN 'epoch'::timestamptz END WHERE id IN (3, 4)`))
		r.Expect(t, markSQL, "1+ 2+ 3- 4 5 6+ 7")
	})

	t.Run("another tenant gets the name", func(t *testing.T) {
		storetest.ExpectGuard(t, "SkipPending", skipAfter(t, `ALTER SCHEMA public RENAME TO former; CREATE SCHEMA public;
			CREATE TABLE public.outbox AS TABLE former.outbox`))
	})
}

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

	// The floor of an indexed table applies only to the sequence for which it was found.
	filenode := r.List(t, "SELECT pg_relation_filenode(pg_get_serial_sequence('outbox', 'id'))")
	for floor, want := range map[string]string{"'{5," + filenode + "}'": "5 6 1000000", "'{5,1}'": "1 2 3 4 5 6 1000000"} {
		r.Expect(t, "/* walrelay:above */ SELECT id FROM outbox WHERE "+r.Info.AboveFloorSQL("id", floor)+" ORDER BY id", want)
	}
}
