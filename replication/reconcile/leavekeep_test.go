package reconcile

import (
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"walrelay/test/harness"
	"walrelay/test/storetest"
)

// A check that has timed out on a lock does not show that the publication is intact.
func TestMarkingAwaitsASuccessfulCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := new(Requests)
		result := make(chan error, 1)
		go func() { result <- x.awaitCheck(t.Context()) }()

		for _, trusted := range []bool{false, true} {
			synctest.Wait()
			request := x.Check.Swap(nil)
			if request == nil {
				t.Fatal("no further check is requested, although none has succeeded")
			}
			*request <- trusted
		}

		if err := <-result; err != nil {
			t.Error(err)
		}
	})
}

func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }

// markSQL tells the rows that a statement has marked from those that were marked before.
const markSQL = "SELECT id || CASE WHEN published_at IS NULL THEN '' WHEN published_at = 'epoch' THEN '-' ELSE '+' END FROM outbox ORDER BY id"

// inPartitions gives rows 1 and 2 the same ctid. Its filler decides on which page a row is.
const inPartitions = `CREATE TABLE outbox (id bigint PRIMARY KEY, event_id uuid NOT NULL DEFAULT gen_random_uuid(), aggregate_type text,
		aggregate_id text, event_type text, payload jsonb, published_at timestamptz, filler text) PARTITION BY LIST (id);
	ALTER TABLE outbox ALTER filler SET STORAGE PLAIN;
	CREATE TABLE first PARTITION OF outbox FOR VALUES IN (1);
	CREATE TABLE others PARTITION OF outbox DEFAULT`

func TestMarkingKeptRows(t *testing.T) {
	r := storetest.New(t, inPartitions)
	r.Info.Definition.Filter = "id <> 5"
	fill := func(t *testing.T) {
		r.Exec(t, "TRUNCATE outbox; INSERT INTO outbox (id, published_at) SELECT n, CASE n WHEN 4 THEN 'epoch'::timestamptz END FROM generate_series(1, 6) n")
	}

	t.Run("listed rows", func(t *testing.T) {
		fill(t)
		defer r.Lock(t, "outbox", "id = 3")()
		listed := located{ids: []string{"1", "3", "4", "5", "6"}}
		_, err := markUnlocked(t.Context(), r.Conn, r.Replaced(), r.Info, listed)
		storetest.ExpectGuard(t, "markUnlocked", err)

		if n, err := markUnlocked(t.Context(), r.Conn, r.Outbox, r.Info, listed); err != nil || n != 2 {
			t.Errorf("markUnlocked = %d, %v; want 2", n, err)
		}
		r.Expect(t, markSQL, "1+ 2 3 4- 5 6+")
	})

	t.Run("pages", func(t *testing.T) {
		r.Exec(t, `TRUNCATE outbox; INSERT INTO outbox (id, published_at, filler)
			SELECT n, CASE n WHEN 4 THEN 'epoch'::timestamptz END, repeat('x', 3000) FROM generate_series(2, 10) n`) // two on each page
		ids, err := pendingInPages(t.Context(), r.Conn, r.Outbox, r.Info, 1, 3)
		if slices.Sort(ids); err != nil || strings.Join(ids, " ") != "6 7" {
			t.Errorf("pendingInPages = %v, %v; want 6 and 7", ids, err)
		}

		_, err = markUnlocked(t.Context(), r.Conn, r.Outbox, r.Info, located{ids: []string{"3", "6", "8"}, firstPage: 1, endPage: 3})
		storetest.Must(t, err)
		r.Expect(t, markSQL, "2 3 4- 5 6+ 7 8 9 10")
	})
}
