package deadletter_test

import (
	"context"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/deadletter/writesql"
)

// inPartitions gives the first two rows the same ctid.
const inPartitions = `CREATE TABLE outbox (id bigint PRIMARY KEY, event_id uuid NOT NULL, aggregate_type text, aggregate_id text, event_type text,
		payload jsonb, published_at timestamptz) PARTITION BY LIST (id);
	CREATE TABLE first PARTITION OF outbox FOR VALUES IN (1);
	CREATE TABLE others PARTITION OF outbox DEFAULT`

func TestDiscards(t *testing.T) {
	r := newRig(t, inPartitions)
	ctx := t.Context()
	for result, change := range map[string]func() error{
		"":          func() error { return r.store.DeleteDiscardedRows(ctx, r.Conn, r.Info, r.schema, everything) },
		"discarded": func() error { return r.store.MarkDiscardedRows(ctx, r.Conn, r.Info, r.schema, everything) },
	} {
		r.Exec(t, "TRUNCATE outbox")
		r.check(t, []example{
			{deadLetter: discard, row: marked, want: result},
			{deadLetter: retry, row: marked, want: "marked"},
			{deadLetter: discard, row: marked, want: "marked"}, // locked
			{deadLetter: and(discard, done), row: marked, want: "marked"},
			{deadLetter: discard, row: pending, want: "pending"},
			{deadLetter: discard, row: and(marked, "id = 99"), want: "marked"},
			{deadLetter: discard, row: and(marked, "event_id = gen_random_uuid()"), want: "marked"},
		}, func() results {
			defer r.Lock(t, "outbox", "id = 3")()
			must(t, change())
			return r.rows(t)
		})
	}

	r.check(t, []example{
		{deadLetter: discard, want: "completed"},
		{deadLetter: and(discard, done), want: "unchanged"},
		{deadLetter: retry, want: "open"},
		{want: "open"},
	}, func() results {
		_, err := r.store.CompleteDiscards(ctx, r.Conn, r.schema, everything)
		must(t, err)
		return r.deadLetters(t, doneSQL)
	})

	t.Run("range", func(t *testing.T) {
		e := example{deadLetter: discard, row: marked}
		r.fill(t, 1, e, e, e, e)
		middle := deadletter.Range{First: 2, Last: 3}
		must(t, r.store.DeleteDiscardedRows(ctx, r.Conn, r.Info, r.schema, middle))
		_, err := r.store.CompleteDiscards(ctx, r.Conn, r.schema, middle)
		must(t, err)
		r.Expect(t, "SELECT id FROM outbox ORDER BY id", "1 4")
		r.Expect(t, "SELECT id FROM outbox_dead_letter WHERE letter_done_at IS NULL ORDER BY id", "1 4")
	})
}

func TestPurge(t *testing.T) {
	r := newRig(t, plainOutbox)
	ctx := t.Context()
	discarded := and(done, discard)
	r.check(t, []example{
		{deadLetter: "letter_done_at = now() - interval '25 hours'"},
		{deadLetter: "letter_done_at = now() - interval '23 hours'", want: "kept"},
		{deadLetter: "letter_held_at = '2001-01-01'", want: "kept"},
		{deadLetter: done, row: marked},
		{deadLetter: discarded},
		{deadLetter: discarded, row: marked, want: "kept"},
		{deadLetter: discarded, row: pending, want: "kept"},
		{deadLetter: discarded, row: "published_at = " + deadletter.DiscardedAt},
		{deadLetter: discarded, row: and(marked, "id = 99")},
		{deadLetter: discarded, row: and(marked, "event_id = gen_random_uuid()")},
		{deadLetter: done, want: "kept"}, // the newest
	}, func() results {
		for _, expired := range r.survey(t).With(deadletter.ExpiredRows) {
			must(t, r.store.Purge(ctx, r.Conn, r.Info, r.schema, expired))
		}
		return r.deadLetters(t, "'kept'")
	})

	t.Run("shard", func(t *testing.T) {
		own := example{deadLetter: and(done, ownKey)}
		other := example{deadLetter: and(done, noKey)}
		r.fill(t, 1, own, other, own, other)
		must(t, r.inShard(ownShard).Purge(ctx, r.Conn, r.Info, r.schema, everything))
		r.Expect(t, "SELECT id FROM outbox_dead_letter ORDER BY id", "2 3 4")
	})

	t.Run("whole table", func(t *testing.T) {
		drop := postgres.DoBlock(writesql.DropResolved("public.outbox_dead_letter"))
		for _, deadLetter := range []string{behind, done} {
			r.fill(t, 1, example{deadLetter: deadLetter})
			if _, err := r.Conn.Exec(ctx, drop); (err == nil) != (deadLetter == done) {
				t.Fatalf("dropping the table with {%s} gives the error %v", deadLetter, err)
			}
		}
	})
}

func TestErase(t *testing.T) {
	r := newRig(t, plainOutbox)
	erase := func() {
		must(t, r.store.Erase(t.Context(), r.Conn, r.Info, time.Hour, func(context.Context, time.Time) error { return nil }))
	}

	r.check(t, []example{
		{deadLetter: "letter_done_at = now() - interval '2 hours'"},
		{deadLetter: done, want: "kept"}, // locked
		{deadLetter: "letter_done_at = now()", want: "kept"},
		{deadLetter: "letter_held_at = '2001-01-01'", want: "kept"},
		{deadLetter: done, row: marked, want: "kept"},
		{deadLetter: done, row: and(marked, "id = 99")},
		{deadLetter: done, row: and(marked, "event_id = gen_random_uuid()")},
		{deadLetter: and(done, `aggregate_id = NULL, payload = NULL, letter_rest = '{"columns": {}}'`)},
	}, func() results {
		defer r.Lock(t, "outbox_dead_letter", "id = 2")()
		erase()
		return r.deadLetters(t, "CASE WHEN payload IS NOT NULL OR letter_rest -> 'columns' IS NOT NULL THEN 'kept' END")
	})

	erase()
	const versions = "SELECT xmin FROM outbox_dead_letter ORDER BY letter"
	before := r.List(t, versions)
	erase()
	r.Expect(t, versions, before)
}

// Without an event id, only its generation tells a dead letter from a new row that has got its id.
func TestRestartedIDs(t *testing.T) {
	r := newRig(t, plainOutbox, "OUTBOX_COLUMN_EVENT_ID=-")
	ctx := t.Context()
	r.Exec(t, "TRUNCATE outbox RESTART IDENTITY")
	r.Inspect(t)
	r.readSchema(t)

	current := r.Info.IDGeneration.Value
	const earlier = `letter_rest = '{"id_generation": "0"}'`
	present := "letter_rest = json_build_object('id_generation', " + r.Info.IDGeneration.SQL + ")"

	r.check(t, []example{{deadLetter: present, want: "completed"}, {deadLetter: earlier, want: "open"}}, func() results {
		var published []checkpoint.Pending
		for _, id := range []string{"1", "2"} {
			published = append(published, checkpoint.Pending{Row: r.schema.Keys.Row(id, id).WithOrigin(current, 0)})
		}
		must(t, r.store.MarkPublished(ctx, r.Conn, r.Info, published))
		return r.deadLetters(t, doneSQL)
	})

	r.check(t, []example{{deadLetter: present, want: "exists"}, {deadLetter: earlier}}, func() results {
		return r.read(t, "/* walrelay:exists */ SELECT n, 'exists' FROM generate_series(1, 3) n WHERE "+r.store.ExistsSQL("id = n", current))
	})

	r.check(t, []example{
		{deadLetter: and(discard, present), row: marked},
		{deadLetter: and(discard, earlier), row: marked, want: "marked"},
		{deadLetter: discard, row: marked}, // of a release that stored no generation
	}, func() results {
		must(t, r.store.DeleteDiscardedRows(ctx, r.Conn, r.Info, r.schema, everything))
		return r.rows(t)
	})

	r.check(t, []example{
		{deadLetter: and(done, discard, present), row: marked, want: "kept"},
		{deadLetter: and(done, discard, earlier), row: marked},
		{want: "kept"},
	}, func() results {
		must(t, r.store.Purge(ctx, r.Conn, r.Info, r.schema, everything))
		return r.deadLetters(t, "'kept'")
	})

	// A dead letter that has given its id to a new one stands for its original row.
	r.check(t, []example{{deadLetter: `id = -1, letter_rest = '{"row_id": "1"}'`, want: "found"}, {deadLetter: present}}, func() results {
		rows, _, err := r.store.Completed(ctx, r.Conn, r.schema, r.survey(t))
		must(t, err)
		return found(rows)
	})
}
