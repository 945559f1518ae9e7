package deadletter_test

import (
	"slices"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/settle"
)

func TestResultsOfRetries(t *testing.T) {
	r := newRig(t, plainOutbox)
	t.Run("published", func(t *testing.T) {
		published := []checkpoint.Pending{{Row: rowOf(1, 1)}, {Row: rowOf(2, 2)}, {Row: rowOf(3, 99)}, {Row: rowOf(99, 4)}}
		r.check(t, []example{{want: "completed"}, {deadLetter: done, want: "unchanged"}, {want: "open"}, {want: "open"}}, func() results {
			must(t, r.store.MarkPublished(t.Context(), r.Conn, r.Info, published))
			return r.deadLetters(t, doneSQL)
		})
	})

	t.Run("failed", func(t *testing.T) {
		cause := settle.DeadLetter{Reason: settle.Poison, Topic: "t"}
		var failed []deadletter.Failure
		for _, row := range []checkpoint.Row{rowOf(1, 1), rowOf(2, 2), rowOf(3, 3), rowOf(4, 99), rowOf(99, 5), {Text: "6\x00"}, rowOf(7, 7)} {
			failed = append(failed, deadletter.Failure{Row: row, Cause: cause})
		}

		r.check(t, []example{
			{deadLetter: retry, want: "poison/2"},
			{deadLetter: behind, want: "poison/2"},
			{deadLetter: discard, want: "poison/2/discard"},
			{deadLetter: retry, want: "poison/1/retry"},
			{deadLetter: retry, want: "poison/1/retry"},
			{deadLetter: and(retry, "event_id = NULL"), want: "poison/2"},
			{deadLetter: and(retry, "event_id = NULL"), want: "poison/1/retry"},
		}, func() results {
			must(t, r.store.RecordFailures(t.Context(), r.Conn, r.schema, failed))
			return r.deadLetters(t, "concat_ws('/', letter_reason, letter_attempts, letter_request)")
		})
	})

	t.Run("postponed", func(t *testing.T) {
		r.check(t, []example{
			{deadLetter: retry, want: "behind"},
			{deadLetter: and(retry, "letter_topic = 'paused'"), want: "paused"},
			{deadLetter: and(retry, noTopic), want: "poison"},
			{deadLetter: and(retry, done), want: "poison/retry"},
			{deadLetter: discard, want: "poison/discard"},
			{want: "poison"},
		}, func() results {
			changed, err := r.store.Postpone(t.Context(), r.Conn, r.schema, r.survey(t), "{paused}")
			if err != nil || !changed {
				t.Errorf("Postpone = %t, %v", changed, err)
			}
			return r.deadLetters(t, "concat_ws('/', letter_reason, letter_request)")
		})
	})
}

const missingTopic = "letter_code = 'topic'"

func TestRequests(t *testing.T) {
	r := newRig(t, plainOutbox)
	ctx := t.Context()
	t.Run("topic has appeared", func(t *testing.T) {
		r.check(t, []example{
			{deadLetter: missingTopic, want: "retry"},
			{deadLetter: and(missingTopic, "letter_topic = 'still-missing'")},
			{deadLetter: and(missingTopic, noTopic)},
			{deadLetter: and(missingTopic, done)},
			{deadLetter: and(missingTopic, behind)},
			{deadLetter: and(missingTopic, discard), want: "discard"},
			{deadLetter: "letter_code = 'size', letter_topic = 'present'"},
			{deadLetter: "letter_code = 'size'"},
		}, func() results {
			topics, err := r.store.AwaitedTopics(ctx, r.Conn)
			if slices.Sort(topics); err != nil || !slices.Equal(topics, []string{"still-missing", "t"}) {
				t.Errorf("AwaitedTopics = %q, %v", topics, err)
			}

			_, err = r.store.RetryTopics(ctx, r.Conn, []string{"t"})
			must(t, err)
			return r.deadLetters(t, "letter_request")
		})
	})

	admin, err := deadletter.Open(ctx, *r.Outbox, true)
	must(t, err)
	defer admin.Close(ctx)
	request := func(request string, f deadletter.Filter, meanwhile string) func() results {
		return func() results {
			s, err := admin.Select(ctx, f)
			must(t, err)
			r.Exec(t, meanwhile)
			must(t, admin.Request(ctx, request, s, func(int, int) {}))
			return r.deadLetters(t, "letter_request")
		}
	}

	t.Run("operator", func(t *testing.T) {
		// A dead letter that is reopened or completed after the selection gets no request.
		const swap = "UPDATE outbox_dead_letter SET letter_done_at = CASE id WHEN 4 THEN now() END"
		r.check(t, []example{{want: "retry"}, {deadLetter: behind}, {deadLetter: done}, {}}, request(deadletter.Retry, deadletter.Filter{}, swap))
		r.check(t, []example{{want: "discard"}, {deadLetter: behind, want: "discard"}, {deadLetter: done}, {}},
			request(deadletter.Discard, deadletter.Filter{}, swap))
	})

	t.Run("filters", func(t *testing.T) {
		day := func(n int) time.Time { return time.Date(2001, 1, n, 0, 0, 0, 0, time.UTC) }
		first := and("aggregate_type = 'a', event_type = 'e', letter_topic = 'first', letter_code = 'size', letter_held_at = '2001-01-02 00:00Z'", behind)
		for _, f := range []deadletter.Filter{
			{Sequences: []int64{1}},
			{EventIDs: []string{eventID(1)}},
			{Keys: []string{"1"}},
			{AggregateTypes: []string{"a"}},
			{EventTypes: []string{"e"}},
			{Topics: []string{"first"}},
			{Reasons: []string{"behind"}},
			{Codes: []string{"size"}},
			{Since: day(2), Until: day(3)},
		} {
			r.check(t, []example{{deadLetter: first, want: "discard"}, {deadLetter: "letter_held_at = '2001-01-01 00:00Z'"},
				{deadLetter: "letter_held_at = '2001-01-03 00:00Z'"}},
				request(deadletter.Discard, f, ""))
		}
	})
}

func TestCopyQueue(t *testing.T) {
	r := newRig(t, plainOutbox)
	ctx := t.Context()
	pool := postgres.NewPool(r.Outbox.Database, 1)
	defer pool.CloseIdle()
	queue, err := deadletter.OpenCopyQueue(ctx, pool, r.Outbox, 1000)
	must(t, err)

	const old = "letter_held_at = '2001-01-01', letter_copied_at = '2001-01-01'"
	r.check(t, []example{
		{want: "copied"},
		{want: "due"}, // locked when it is read
		{want: "due"}, // locked when it is marked
		{deadLetter: paused, want: "due"},
		{deadLetter: and(old, "letter_tried_at = '2002-02-02'"), want: "copied"}, // it has failed again
		{deadLetter: and(old, "letter_tried_at = '2001-01-01'"), want: "copied"},
	}, func() results {
		unlock := r.Lock(t, "outbox_dead_letter", "id = 2")
		copies, err := queue.Next(ctx)
		unlock()
		if err != nil || len(copies) != 3 {
			t.Fatalf("%d are due, want 3: %v", len(copies), err)
		}

		for _, c := range copies {
			c.Done = true
		}
		defer r.Lock(t, "outbox_dead_letter", "id = 3")()
		must(t, queue.MarkDone(ctx, copies))
		return r.deadLetters(t, "CASE WHEN letter_copied_at = greatest(letter_held_at, letter_tried_at) THEN 'copied' ELSE 'due' END")
	})
}
