package inbox

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"walrelay/internal/pgarray"
)

const (
	defaultBatchSize    = 100
	defaultBatchTimeout = 2 * time.Second // above PostgreSQL's default deadlock_timeout, so that a deadlock is reported as one
	maxBatchBytes       = 4 << 20
	// After a failed batch, its partition handles events singly for this multiple of the time that was lost.
	// Partitions that update the same rows would otherwise spend most of their time in deadlocks.
	failedBatchFactor = 10
	maxBlockedKeys    = 10_000 // that a partition remembers
	minBlockedBatch   = 10     // see batchPace.blocked
)

// batchPace decides how many events of a partition share the next transaction. A batch claims all its events
// first, so it cannot commit early if its time runs out. Its size therefore follows the speed of the previous
// one, and the first batch has a single event.
type batchPace struct {
	size     int
	singles  int // events of a failed batch that remain to be handled singly
	resumeAt time.Time
}

// next returns the most events that the next batch may have, or zero if the next event must be handled singly.
func (b *batchPace) next(now time.Time) int {
	if b.singles > 0 {
		b.singles--
		return 0
	}
	if now.Before(b.resumeAt) {
		return 0
	}
	return max(b.size, 1)
}

// committed sizes the next batch for half of the timeout.
func (b *batchPace) committed(events int, took, timeout time.Duration, maxSize int) {
	fitting := float64(events) * float64(timeout/2) / float64(max(took, 1))
	b.size = int(min(math.Ceil(fitting), float64(maxSize)))
}

// blocked halves the next batch. A claim reveals only one blocked key, so with many of them, a large batch would
// roll back its first claims again and again.
func (b *batchPace) blocked(events int) {
	b.size = min(b.size, max(events/2, minBlockedBatch))
}

func (b *batchPace) failed(events int, took time.Duration, now time.Time) {
	*b = batchPace{singles: events, resumeAt: now.Add(failedBatchFactor * took)}
}

// handleBatchFunc is the type of session.handleBatch.
type handleBatchFunc func(context.Context, *partition, []*queuedEvent) error

// batches returns handleBatch, or nil if each event has its own transaction.
func (s *session[Tx]) batches() handleBatchFunc {
	if s.batchSize <= 1 || s.handler == nil {
		return nil
	}
	return s.handleBatch
}

// handleBatch handles all of events in one transaction, or returns errBatchFailed or errServerChanged. A failure counts
// as no try, because the event that caused it is unknown. That includes an invalid id, which session.handle deals with.
func (s *session[Tx]) handleBatch(ctx context.Context, p *partition, events []*queuedEvent) error {
	fresh, took, err := s.on(p.server).attemptBatch(ctx, events)
	switch {
	case errors.Is(err, errServerChanged):
		return err
	case errors.Is(err, ErrWaits) && p.leaveOutBlocked(events, err):
		p.pace.blocked(len(events))
		return errBatchFailed // no handler has run, so the next batch follows at once
	case err != nil:
		p.pace.failed(len(events), took, time.Now())
		if ctx.Err() == nil {
			s.logFailedBatch(events, err)
		}
		return errBatchFailed
	}

	p.pace.committed(len(events), took, s.batchTimeout, s.batchSize)
	s.metrics.committed(fresh...)
	s.metrics.duplicates.Add(float64(len(events) - len(fresh)))
	if len(fresh) > 0 {
		s.endFailureRun(p)
	}
	return nil
}

// leaveOutBlocked keeps the key whose claim has failed with err out of the next batches. It reports whether err names one of events.
func (p *partition) leaveOutBlocked(events []*queuedEvent, err error) bool {
	message := err.Error()
	i := slices.IndexFunc(events, func(e *queuedEvent) bool { return e.Key != nil && namesBlockedEvent(message, e.ID) })
	if i < 0 {
		return false
	}

	if len(p.blocked) >= maxBlockedKeys {
		clear(p.blocked)
	}
	p.blocked[string(events[i].Key)] = true
	return true
}

func (p *partition) isBlocked(e *queuedEvent) bool { return e.Key != nil && p.blocked[string(e.Key)] }

func (s *session[Tx]) logFailedBatch(events []*queuedEvent, err error) {
	first := events[0]
	log := s.log.With("topic", first.Topic, "partition", first.Partition, "offset", first.Offset, "events", len(events))
	if cause, panicked := errors.AsType[panicError](err); panicked {
		log = log.With("stack", cause.stack)
	}
	log.Warn("batch failed; its events will be handled one at a time", "error", err)
}

// attemptBatch returns the new events, and the time that they took without the wait for a connection and the commit.
func (s *session[Tx]) attemptBatch(ctx context.Context, events []*queuedEvent) (fresh []Event, took time.Duration, err error) {
	release, err := s.handlerLock.acquire(ctx)
	if err != nil {
		return nil, 0, err
	}
	defer release()

	ctx, start, end := gracefully(ctx, s.grace)
	defer end()

	err = s.inbox.begin(ctx, func(tx Tx) (err error) {
		began := time.Now()
		fresh, err = s.applyBatch(ctx, tx, events, start)
		took = time.Since(began)
		if err != nil && took >= s.batchTimeout {
			return fmt.Errorf("exceeded BatchTimeout of %s: %w", s.batchTimeout, err)
		}
		return err
	})
	return fresh, took, err
}

// The transaction of a batch has the claims of all its events, so a handler that committed it would lose the later ones.
// PostgreSQL runs the query of a WITH HOLD cursor at the commit, which therefore fails until this cursor is closed.
// Closing it fails in turn if a handler has rolled back the effects of the earlier events.
const (
	forbidCommitSQL = "DECLARE walrelay_batch NO SCROLL CURSOR WITH HOLD FOR " +
		"SELECT pg_catalog.concat('a handler must not commit the transaction of a batch')::pg_catalog.int4"
	allowCommitSQL = "CLOSE walrelay_batch"
)

// applyBatch claims events, and passes the new ones to the handler within the batch's time limit, unless start fails.
func (s *session[Tx]) applyBatch(ctx context.Context, tx Tx, events []*queuedEvent, start func() error) ([]Event, error) {
	limit, cancel := context.WithTimeout(ctx, s.batchTimeout)
	defer cancel()

	// One event alone would be no faster after a rollback. pgx closes the connection of a canceled
	// statement, which would stop a consumer that has no other.
	work := ctx
	handlers := s.grace
	if len(events) > 1 && !s.inbox.singleConn {
		work = limit
		handlers = limit
	}

	fresh, err := s.inbox.claimBatch(work, tx, events)
	if err != nil || len(fresh) == 0 {
		return nil, err
	}
	if err := start(); err != nil {
		return nil, err
	}
	if len(fresh) == 1 {
		return fresh, s.callHandlers(handlers, limit, tx, fresh)
	}

	if err := s.inbox.exec(work, tx, forbidCommitSQL); err != nil {
		return nil, fmt.Errorf("protect the claims: %w", err)
	}
	if err := s.callHandlers(handlers, limit, tx, fresh); err != nil {
		return nil, err
	}
	if err := s.inbox.exec(ctx, tx, allowCommitSQL); err != nil {
		return nil, fmt.Errorf("a handler returned no error, but the transaction has ended or aborted: %w", err)
	}
	return fresh, nil
}

// callHandlers starts no further call once limit has expired.
func (s *session[Tx]) callHandlers(ctx, limit context.Context, tx Tx, fresh []Event) error {
	if s.batchHandler != nil {
		return s.guard(fresh[0], func() error { return s.batchHandler(ctx, tx, cloneAll(fresh)) })
	}

	for i, e := range fresh {
		if i > 0 && limit.Err() != nil {
			return limit.Err()
		}
		if err := s.callHandler(ctx, tx, e); err != nil {
			return fmt.Errorf("event %s: %w", e.ID, err)
		}
	}
	return nil
}

func cloneAll(events []Event) []Event {
	clones := make([]Event, len(events))
	for i, e := range events {
		clones[i] = e.clone()
	}
	return clones
}

// claimBatchSQL calls the claim function for each element of four arrays, and returns a 1 or a 0 for each. PostgreSQL
// evaluates a volatile function in the order of ORDER BY, so the first copy of an event is the new one.
func claimBatchSQL(function, columns string) string {
	var arrays []string
	for n := 2; n <= 5; n++ {
		arrays = append(arrays, fmt.Sprintf("pg_catalog.unnest($%d::pg_catalog.text::pg_catalog.text[])", n))
	}

	return "SELECT pg_catalog.array_to_string(ARRAY(SELECT " + function + "(" + texts(1) + ", " + columns + ")::int FROM ROWS FROM (" +
		strings.Join(arrays, ", ") + ") WITH ORDINALITY e (id, topic, key, source, n) ORDER BY n), '')"
}

// claimBatch claims events with one statement, and returns those that are new. It passes array literals, because the drivers of
// database/sql have no common way to pass an array. JSON would replace invalid UTF-8, and could thereby turn two ids into one.
func (in *Inbox[Tx]) claimBatch(ctx context.Context, tx Tx, events []*queuedEvent) (fresh []Event, err error) {
	query := in.calls.claimBatch
	var ids, topics, keys, sources pgarray.Builder
	for _, e := range events {
		source := e.source()
		if source != "" {
			query = in.calls.claimBatchFrom // only if needed, as in claim
		}

		ids.Add(e.ID)
		topics.Add(e.Topic)
		sources.Add(source)
		if key := encodeKey(e.Key); key != nil {
			keys.Add(*key)
		} else {
			keys.AddNull()
		}
	}

	stop := in.warnIfWaiting(events[0].ID, events[0].Topic)
	defer stop()

	var isNew string
	if err := in.call(ctx, tx, &isNew, query, in.consumer, ids.String(), topics.String(), keys.String(), sources.String()); err != nil {
		return nil, fmt.Errorf("claim: %w", explain(err))
	}

	fresh = make([]Event, 0, len(events))
	for i, e := range events {
		if isNew[i] == '1' {
			fresh = append(fresh, e.Event)
		}
	}
	return fresh, nil
}
