package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"walrelay/test/harness/oracle"
)

const (
	writers = 4
	keys    = 5 // distinct keys per key prefix

	largeSize = 500 // rows of a transaction that exceeds logical_decoding_work_mem

	// commitLimit is the timeout of one transaction. It exceeds the longest injected table lock.
	commitLimit = 40 * time.Second
)

// How a transaction shares its keys with other writers. The mutexes stand in for the application's
// locks and give the ledger the true commit order.
const (
	ownKeys      = iota // not shared
	lockedKeys          // locked before the insert, so id order is commit order
	expiringKeys        // like lockedKeys, but short-lived, so later events cannot mask a stale last record
	racingKeys          // inserted without a lock, so id order and commit order differ
	sharingKinds
)

// keyLifetime is how long expiring and racing keys are in use.
const keyLifetime = 250 * time.Millisecond

// write commits transactions until ctx ends. A failed transaction is not retried.
func (w *world) write(ctx context.Context, writer *oracle.Writer, number int) error {
	r := rand.New(rand.NewPCG(w.seed, uint64(1000+number)))
	for n := 0; ctx.Err() == nil; {
		sharing := r.IntN(sharingKinds)
		period := int(time.Since(w.began) / keyLifetime)
		prefix := [...]string{
			ownKeys: fmt.Sprint("w", number), lockedKeys: "locked",
			expiringKeys: fmt.Sprint("expiring", period), racingKeys: fmt.Sprint("racing", period),
		}[sharing]

		events := make([]oracle.Event, size(r))
		for i := range events {
			events[i] = w.event(r, prefix, n)
			n++
		}
		if err := w.commit(ctx, writer, sharing, events); err != nil {
			return err
		}

		select {
		case <-ctx.Done():
		case <-time.After(time.Duration(10+r.IntN(90)) * time.Millisecond):
		}
	}
	return nil
}

// racingJournal delays a transaction between its inserts and COMMIT, so that others can overtake
// it. It then locks world.commits, so that the ledger records the true commit order.
type racingJournal struct {
	*ledger
	w      *world
	locked bool
}

func (j *racingJournal) Committing(events []oracle.Event, rows []oracle.Committed) error {
	j.w.wait(rand.N(60 * time.Millisecond))
	j.w.commits.Lock()
	j.locked = true
	return j.ledger.Committing(events, rows)
}

func (j *racingJournal) unlock() {
	if j.locked {
		j.w.commits.Unlock()
	}
}

// commit runs one transaction to its end, even if ctx is cancelled.
func (w *world) commit(ctx context.Context, writer *oracle.Writer, sharing int, events []oracle.Event) error {
	writer.SetJournal(w.ledger)
	switch sharing {
	case lockedKeys, expiringKeys:
		w.aggregates.Lock()
		defer w.aggregates.Unlock()
	case racingKeys:
		journal := &racingJournal{ledger: w.ledger, w: w}
		defer journal.unlock()
		writer.SetJournal(journal)
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), commitLimit)
	defer cancel()
	write := func() error { return writer.Commit(ctx, events...) }
	if len(events) >= largeSize {
		write = func() error { return writer.Savepoint(ctx, events, events[:largeSize/2]) }
	} else if w.mode == messages {
		write = func() error { return writer.Savepoint(ctx, events, slices.Repeat(events[:1], 2)) }
	}
	if err := write(); errors.Is(err, oracle.ErrUnknown) {
		return err
	}
	return nil
}

// size returns a random transaction size, usually small.
func size(r *rand.Rand) int {
	switch p := r.IntN(1000); {
	case p < 900:
		return 1 + r.IntN(4)
	case p < 996:
		return 5 + r.IntN(40)
	}
	return largeSize + r.IntN(1500)
}

// event returns a writer's nth event. The payload is in jsonb's canonical form, so it can be
// compared byte for byte.
func (w *world) event(r *rand.Rand, writer string, n int) oracle.Event {
	pad := r.IntN(600)
	if r.IntN(500) == 0 {
		pad = 100_000
	}

	e := oracle.Event{
		AggregateType: "Order", AggregateID: fmt.Sprintf("%s-k%d", writer, n%keys), EventType: "OrderPlaced",
		Payload: fmt.Sprintf(`{"n": %d, "pad": "%s", "writer": "%s"}`, n, strings.Repeat("x", pad), writer),
		Headers: fmt.Sprintf(`{"trace": "%s-%d"}`, writer, n),
	}

	switch n % 8 {
	case 0, 1:
		e.EventType = "OrderPaid"
	case 2:
		e.Topic = w.auditTopic()
	case 3:
		e.PartitionKey = writer + "-customer"
	}
	return e
}

// topicOf returns the event's expected topic.
func topicOf(service string, e oracle.Event) string {
	switch {
	case e.Topic != "":
		return e.Topic
	case e.EventType == "OrderPaid":
		return service + ".order.paid"
	}
	return service + ".order.placed"
}

// traceOf is the value of the event's one header.
func traceOf(e oracle.Event) string {
	return strings.TrimSuffix(strings.TrimPrefix(e.Headers, `{"trace": "`), `"}`)
}
