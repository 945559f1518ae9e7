package chaos

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// poisonRow inserts an unpublishable event for an active key. The relay must dead-letter it and
// block the key, then publish the blocked rows in order once the event is discarded.
func poisonRow(w *world, r *rand.Rand) {
	what := "illegal topic"
	sql := `'{}', 'not a topic'`
	if r.IntN(2) == 0 {
		what = "too large"
		sql = `to_jsonb(repeat('x', 1100000)), NULL`
	}

	w.inject("poison row", "%s", what)
	write := fmt.Sprintf(
		"INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, topic) SELECT 'Order', 'locked-k%d', 'OrderPlaced', %s RETURNING event_id",
		r.IntN(keys), sql)
	if w.mode == messages {
		write = fmt.Sprintf(`SELECT event_id FROM (SELECT gen_random_uuid(), 'Order', 'locked-k%d', 'OrderPlaced', %s)
			e (event_id, aggregate_type, aggregate_id, event_type, payload, topic), pg_logical_emit_message(true, '%s', to_json(e)::text)`,
			r.IntN(keys), sql, messagePrefix)
	}

	id := w.f.DB.Text(w.t, write)
	w.poison = append(w.poison, id)
	if !w.awaitBlockedBy(id) {
		return
	}

	w.sustain(r, w.between(r, time.Second, 5*time.Second)) // may replace the leader; the key must stay blocked
	w.f.DB.Exec(w.t, "UPDATE outbox_dead_letter SET letter_request = 'discard' WHERE event_id = '"+id+"'; "+
		"SELECT pg_notify('walrelay_' || 'outbox'::regclass::oid::bigint || '_ask', '')")
	w.awaitDeadLetters("the blocked rows are published", "count(*)", "0")
}

// retriedRow is like poisonRow, but the operator corrects and retries the event, which must then precede the blocked ones.
func retriedRow(w *world, r *rand.Rand) {
	corrected := oracle.Event{
		AggregateType: "Order", AggregateID: fmt.Sprint("locked-k", r.IntN(keys)), EventType: "OrderPlaced",
		Payload: `{"corrected": true}`, Headers: `{"trace": "retried"}`,
	}

	written := corrected
	what := "illegal topic"
	if r.IntN(2) == 0 {
		written.Topic = "not a topic"
	} else {
		what = "too large"
		written.Payload = `"` + strings.Repeat("x", 1_100_000) + `"`
	}
	w.inject("dead letter retried", "%s", what)

	writer := w.writer()
	writer.SetJournal(correctingJournal{w.ledger, corrected})
	w.aggregates.Lock()
	err := writer.Commit(fixture.Within(w.t, commitLimit), written)
	w.aggregates.Unlock()
	if err != nil {
		w.t.Fatal(err)
	}

	id := writer.Committed()[0].EventID.String()
	if !w.awaitBlockedBy(id) {
		return
	}

	w.f.DB.Exec(w.t, "UPDATE outbox_dead_letter SET topic = NULL, payload = '"+corrected.Payload+"' WHERE event_id = '"+id+"'")
	w.f.Walrelay(w.t, 0, "dead-letter", "retry", "--wait", "0")
	w.sustain(r, w.between(r, 100*time.Millisecond, 2*time.Second)) // may interrupt the retry
	w.awaitDeadLetters("the retried and the blocked rows are published", "count(*)", "0")
}

// correctingJournal makes the ledger expect an event as the operator will correct it.
type correctingJournal struct {
	*ledger
	corrected oracle.Event
}

func (j correctingJournal) Committing(_ []oracle.Event, rows []oracle.Committed) error {
	return j.ledger.Committing([]oracle.Event{j.corrected}, rows)
}

func (w *world) awaitBlockedBy(eventID string) bool {
	return w.awaitDeadLetters("the poison row is dead-lettered and blocks its key",
		"count(*) FILTER (WHERE event_id = '"+eventID+"' AND letter_reason = 'poison') || ' ' || (count(*) FILTER (WHERE letter_reason = 'behind') >= 3)", "1 true")
}

// awaitDeadLetters reports whether an aggregate of the waiting dead letters reaches the value in time.
func (w *world) awaitDeadLetters(what, aggregate, want string) bool {
	err := until(fixture.Within(w.t, recoverLimit), what, func() (bool, string) {
		w.checkRunning()
		got := w.f.DB.Text(w.t, "SELECT "+aggregate+" FROM outbox_dead_letter WHERE letter_done_at IS NULL")
		return got == want, got
	})
	if err != nil {
		w.violated(nothingDropped, "%v\n%s", err, tail(w.relay.Log()))
	}
	return err == nil
}
