package relay

import (
	"context"
	"errors"
	"log/slog"

	"walrelay/delivery"
	"walrelay/relay/admission"
)

// poisonHandler prepares the next session to get past an event that cannot be published. Only the loop's goroutine uses it.
type poisonHandler struct {
	deadLetters *delivery.DeadLetters
	isolation   *delivery.Isolation
	tables      *admission.Tables
	metrics     *metrics
	log         *slog.Logger
}

// handle takes the error of a session of src, which has a PoisonError or a PublishError for a rejected record. It returns
// the retry policy, and the error to report.
func (h *poisonHandler) handle(ctx context.Context, src source, err error) (retryPolicy, error) {
	if poison, ok := errors.AsType[*delivery.PoisonError](err); ok {
		return h.haltAt(ctx, src, poison, err)
	}

	publish, _ := errors.AsType[*delivery.PublishError](err)
	if !publish.Alone {
		// Kafka rejects a whole batch for one bad record. Resending in smaller groups identifies it.
		h.log.Warn("kafka rejected a batch: sending its events again in smaller groups", "error", publish.Err, "up_to_row", publish.Row.ID())
		h.isolation.Start()
		return retryNow, err
	}

	if on, _ := h.deadLetters.Buffer.Enabled(); on {
		h.deadLetters.Buffer.MarkRejected(publish.Row, publish.Err) // the next session dead-letters it
		return retryNow, err
	}

	poison := &delivery.PoisonError{Row: publish.Row, Position: publish.Last, Err: publish.Err}
	return h.haltAt(ctx, src, poison, poison)
}

// haltAt halts at an unpublishable event, unless an operator has discarded it by marking
// its row, or may have replaced a dead-letter table that was dropped.
func (h *poisonHandler) haltAt(ctx context.Context, src source, p *delivery.PoisonError, err error) (retryPolicy, error) {
	discarded, gerr := src.checkDiscarded(ctx, p)
	switch {
	case gerr != nil:
		h.log.Warn("an event cannot be published, but the relay cannot halt at it yet: starting another session",
			"event_id", p.Row.Event(), "row", p.Row.ID(), "reason", p.Err, "error", gerr)
		return retryLater, errors.Join(err, gerr)
	case discarded:
		h.log.Warn("event discarded: it cannot be published, and its row is marked", "event_id", p.Row.Event(), "row", p.Row.ID(), "reason", p.Err)
		h.metrics.discarded.Inc()
		return retryNow, err
	case h.tables.TakeDeadLettersDropped():
		return retryNow, err
	}

	h.metrics.poison.Inc()
	return exit, err
}
