package delivery

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// A lower id commits after a higher one was published. A high-water mark would skip it.
func TestLowerIDCommitsLater(t *testing.T) {
	t.Parallel()
	f := polling(t)
	early := f.Writer(t)
	late := f.Writer(t)
	r := f.Relay(t).Ready(t)
	ready := make(chan struct{})
	ended := make(chan error, 1)
	go func() { ended <- early.CommitWhen(t.Context(), ready, fixture.Order("early")) }()
	fixture.Await(t, "the first transaction has its id", func() bool {
		return f.DB.Text(t, "SELECT last_value > 0 AND is_called FROM outbox_id_seq") == "t"
	})

	fixture.Commit(t, late, fixture.Order("late"))
	f.Events(t, 1)
	f.Settled(t)

	close(ready)
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
	f.Settled(t)
	r.Stop(t)
	committed := append(early.Committed(), late.Committed()...)
	if committed[0].RowID > committed[1].RowID {
		t.Fatalf("the first transaction has row %d, the second %d", committed[0].RowID, committed[1].RowID)
	}
	if v := f.Verify(t, committed); v.Duplicates > 0 {
		t.Errorf("%d events were published twice", v.Duplicates)
	}
}

// A locked row is published once, in order, and marked as published after the lock is released.
func TestLockedRow(t *testing.T) {
	t.Parallel()
	for _, after := range []string{"mark", "delete"} {
		t.Run(after, func(t *testing.T) {
			t.Parallel()
			f := polling(t, fixture.Set("RELAY_AFTER_PUBLISH", after))
			w := f.Writer(t)
			fixture.Commit(t, w, fixture.Order("1"), fixture.Order("1"), fixture.Order("2"))
			locker := f.DB.Connect(t)
			tx, err := locker.Begin(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			if _, err := tx.Exec(t.Context(), "SELECT FROM outbox WHERE id = $1 FOR UPDATE", w.Committed()[0].RowID); err != nil {
				t.Fatal(err)
			}

			r := f.Relay(t).Ready(t)
			f.Events(t, 3)
			fixture.Await(t, "the row of the other key is settled", func() bool { return r.Metric(t, "walrelay_rows_settled_total") == 1 })

			polls := r.Metric(t, "walrelay_polls_total")
			fixture.Await(t, "the table was polled again", func() bool { return r.Metric(t, "walrelay_polls_total") >= polls+3 })
			if n := r.Status().Unsettled; n != 2 {
				t.Errorf("%d rows are unsettled, want 2", n)
			}
			if err := tx.Rollback(t.Context()); err != nil {
				t.Fatal(err)
			}
			f.Settled(t)
			r.Stop(t)
			if v := f.Verify(t, w.Committed()); v.Duplicates > 0 {
				t.Errorf("%d events were published twice", v.Duplicates)
			}
		})
	}
}

// With RELAY_ON_POISON=halt the relay publishes all earlier rows and exits at the poison row.
// Marking that row skips it.
func TestPoisonRow(t *testing.T) {
	t.Parallel()
	for name, corrupt := range map[string]func(*oracle.Event){
		"unroutable":        func(e *oracle.Event) { e.Topic = "not a topic" },
		"too-large":         func(e *oracle.Event) { e.Payload = `"` + strings.Repeat("x", 1_100_000) + `"` },
		"too-large-to-read": func(e *oracle.Event) { e.Payload = `"` + strings.Repeat("x", 4_100_000) + `"` },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := polling(t, fixture.Set("RELAY_ON_POISON", "halt"))
			f.DB.Exec(t, "ALTER TABLE outbox ADD attempts int, ADD error text")
			w := f.Writer(t)
			poison := fixture.Order("1")
			corrupt(&poison)
			fixture.Commit(t, w, fixture.Order("1"), poison, fixture.Order("1"))
			invalid := w.Committed()[1]
			err := f.Relay(t).Wait(t)
			halts(t, err, invalid)
			if !strings.Contains(err.Error(), fmt.Sprintf(`UPDATE "public"."outbox" SET "published_at" = now() WHERE "id" = %d`, invalid.RowID)) {
				t.Errorf("the error lacks the statement to discard the event: %v", err)
			}
			f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1", "SELECT count(*) FROM outbox WHERE published_at IS NOT NULL")

			f.Relay(t).Wait(t)
			noted := f.DB.Text(t, fmt.Sprintf("SELECT attempts || ' ' || error FROM outbox WHERE id = %d", invalid.RowID))
			if why, _ := strings.CutPrefix(noted, "2 "); why == noted || !strings.Contains(err.Error(), why) {
				t.Errorf("attempts and error are %q", noted)
			}

			f.DB.Exec(t, fmt.Sprintf("UPDATE outbox SET published_at = now() WHERE id = %d", invalid.RowID))
			r := f.Relay(t).Ready(t)
			f.Settled(t)
			r.Stop(t)
			f.Verify(t, []oracle.Committed{w.Committed()[0], w.Committed()[2]})
		})
	}
}

// Rows of 900 kB are published once, including those that TOAST compresses to a few kilobytes.
func TestLargeRows(t *testing.T) {
	t.Parallel()
	f := polling(t)
	f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload)
		SELECT 'Order', (n % 5)::text, 'created', to_jsonb(CASE WHEN n % 2 = 0 THEN repeat('x', 900000)
			ELSE (SELECT string_agg(md5(random()::text), '') FROM generate_series(1, 28000 + 0 * n)) END) FROM generate_series(1, 60) n`)

	b := f.Binary(t).Ready(t)
	f.Settled(t)
	peak := fixture.PeakMemory(b.Pid())
	b.Stop(t)
	if v := f.Verify(t, f.Rows(t)); v.Duplicates > 0 {
		t.Errorf("%d events were published twice", v.Duplicates)
	}
	t.Logf("peak RSS %d MiB", peak>>20)
}

// Polling keeps key order on a partitioned table with custom column names.
func TestForeignTable(t *testing.T) {
	t.Parallel()
	f := polling(t, fixture.Bare(), fixture.Set("OUTBOX_COLUMN_ID", "seq"), fixture.Set("OUTBOX_COLUMN_PUBLISHED_AT", "sent at"))
	f.DB.Exec(t, `CREATE TABLE outbox (seq bigint GENERATED ALWAYS AS IDENTITY, event_id uuid NOT NULL DEFAULT gen_random_uuid(),
		aggregate_type varchar(20) NOT NULL, aggregate_id bigint NOT NULL, event_type text NOT NULL, payload json, `+
		`"sent at" timestamptz, PRIMARY KEY (seq, aggregate_id)) PARTITION BY HASH (aggregate_id);
		CREATE TABLE outbox_0 PARTITION OF outbox FOR VALUES WITH (MODULUS 2, REMAINDER 0);
		CREATE TABLE outbox_1 PARTITION OF outbox FOR VALUES WITH (MODULUS 2, REMAINDER 1);
		INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) `+
		`SELECT 'Order', n % 10, 'created', json_build_object('n', n) FROM generate_series(1, 5000) n`)

	r := f.Relay(t).Ready(t)
	r.Await(t, `CREATE INDEX ON \"public\".\"outbox\" (\"seq\") WHERE \"sent at\" IS NULL`)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", `SELECT count(*) FROM outbox WHERE "sent at" IS NULL`)
	r.Stop(t)
	records := f.Events(t, 5000)
	if len(records) != 5000 {
		t.Errorf("%d records of 5000 rows", len(records))
	}

	last := make(map[string]int)
	for _, r := range records {
		var n int
		if _, err := fmt.Sscanf(string(r.Value), `{"n" : %d}`, &n); err != nil {
			t.Fatal(err)
		}
		if key := string(r.Key); n <= last[key] {
			t.Fatalf("key %s: row %d after row %d", key, n, last[key])
		} else {
			last[key] = n
		}
	}
}

// Rows with uuid ids are polled by created_at, so the suggested index is on that column.
func TestIndexAdviceForUUIDs(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"))
	f.DB.Exec(t, `ALTER TABLE outbox DROP COLUMN id, ADD PRIMARY KEY (event_id)`)
	f.Setenv("OUTBOX_COLUMN_ID", "event_id")
	r := f.Relay(t).Ready(t)
	r.Await(t, `CREATE INDEX CONCURRENTLY ON \"public\".\"outbox\" (\"created_at\") WHERE \"published_at\" IS NULL`)
	r.Stop(t)
}
