package inbox

import (
	"context"
	"database/sql"
	"errors"
	"log/slog"
	"time"
)

// retryPass makes one attempt at the first dead letter of each key, and continues with the key's later
// ones while they succeed. An error stops the consumer.
func (c *Consumer[Tx]) retryPass(ctx context.Context) error {
	var summary passSummary
	defer summary.log(c.log())

	var began time.Time
	for after := int64(0); ; {
		l, err := c.Inbox.nextDeadLetter(ctx, after)
		switch {
		case errors.Is(err, sql.ErrNoRows) || ctx.Err() != nil: // pgx.ErrNoRows wraps sql.ErrNoRows
			return nil
		case isFatal(err):
			return err
		case err != nil:
			c.log().Warn("cannot read dead letters; will retry", "error", err)
			return nil
		}
		after = l.rowID
		if began.IsZero() {
			began = l.readAt
		}

		if l.storedAt.After(began) {
			if l.readAt.Sub(began) >= retryEvery {
				return nil // new dead letters must not keep the older ones from their next pass
			}
			if l.failed {
				continue // it has just had its tries
			}
		}
		failure, err := c.retry(ctx, l)
		if err != nil {
			return err
		}
		summary.add(failure)
	}
}

// retry makes one attempt at a dead letter. If that fails, it stores and returns the failure. An err
// stops the consumer.
func (c *Consumer[Tx]) retry(ctx context.Context, l deadLetter) (failure, err error) {
	claimed, failure := c.attempt(ctx, l.event, l.id)
	switch {
	case failure == nil:
		return nil, nil
	case !claimed && isFatal(failure):
		return nil, failure
	}
	return failure, c.store(ctx, l.event, l.id, failure)
}

// catchUpEvents is how many dead letters of a recovering key a partition retries for each one that it adds.
const catchUpEvents = 2

// catchUp returns a corrected key to direct handling. It is called after e has been stored because its
// key is blocked, and returns the result of another attempt at e, or false and nil if e stays blocked.
//
// The retry pass alone is not enough. It can finish the key just before e is stored, and e would then
// block the key again. The partitions together can also store events faster than one pass handles
// them. So once the event that failed is gone, the partition shortens the key's queue itself.
func (c *Consumer[Tx]) catchUp(ctx context.Context, e Event, blocked error) (claimed bool, err error) {
	for range catchUpEvents {
		rowID, named := blockingRow(blocked)
		if named {
			if gone, err := c.retryUnlessFailed(ctx, rowID); !gone {
				return false, err
			}
		}
		claimed, err := c.attempt(ctx, e, e.ID)
		if claimed || !errors.Is(err, ErrWaits) {
			return claimed, err
		}
		if !named {
			break
		}
		blocked = err
	}
	return false, nil
}

// retryUnlessFailed retries the first dead letter of a key, and reports whether it is gone. It leaves
// one that has failed to the retry pass.
func (c *Consumer[Tx]) retryUnlessFailed(ctx context.Context, rowID int64) (gone bool, err error) {
	l, err := c.Inbox.nextDeadLetter(ctx, rowID-1)
	switch {
	case errors.Is(err, sql.ErrNoRows):
		return true, nil
	case err != nil:
		return false, err
	case l.rowID != rowID:
		return true, nil
	case l.failed:
		return false, nil
	}
	failure, err := c.retry(ctx, l)
	return failure == nil && err == nil, err
}

// passSummary counts the attempts of a retry pass.
type passSummary struct {
	handled, failed int
	firstFailure    error
}

func (s *passSummary) add(failure error) {
	if failure == nil {
		s.handled++
		return
	}
	s.failed++
	if s.firstFailure == nil {
		s.firstFailure = failure
	}
}

func (s *passSummary) log(log *slog.Logger) {
	log = log.With("handled", s.handled, "failed", s.failed)
	if cause, panicked := errors.AsType[panicError](s.firstFailure); panicked {
		log = log.With("stack", cause.stack)
	}
	switch {
	case s.failed > 0:
		log.Error("dead letters retried", "error", s.firstFailure)
	case s.handled > 0:
		log.Info("dead letters retried")
	}
}
