package inbox

import (
	"context"
	"errors"
	"time"

	"walrelay/internal/pgarray"
	"walrelay/internal/timing"
)

// A database that loses commits also loses the causes of the events that its outbox has published meanwhile, and new rows
// get their ids. A rewind skips such an event if inbox_lost_events proves the loss.

// maxLookups limits the events of one call of inbox_lost_events.
const maxLookups = 1000

// markSuspects marks the events that a rewind reads again, if their records name an outbox. One with a UUID does not.
func (r *receipt) markSuspects(events []*queuedEvent) {
	for _, e := range events {
		e.suspect = e.Offset < r.Reread && e.source() != "" && e.createdAt() != ""
	}
}

// checkSuspects looks up the next suspect events of p that have the source of first.
func (d *dispatcher) checkSuspects(ctx context.Context, p *partition, first *queuedEvent) error {
	d.mu.Lock()
	events := []*queuedEvent{first}
	for _, e := range p.queue[:min(len(p.queue), maxLookups)] {
		if e != first && e.suspect && e.source() == first.source() {
			events = append(events, e)
		}
	}
	d.mu.Unlock()

	return d.findLost(ctx, p, events)
}

// findLost decides which of events are lost. They stay suspect if the database is unavailable, but not if it refuses the lookup.
func (s *session[Tx]) findLost(ctx context.Context, p *partition, events []*queuedEvent) error {
	var ids, times pgarray.Builder
	for _, e := range events {
		ids.Add(e.ID)
		times.Add(e.createdAt())
	}

	var isLost string
	in := s.inbox.on(p.server)
	err := in.begin(ctx, func(tx Tx) error {
		return markRefusal(in.call(ctx, tx, &isLost, in.calls.lostEvents, events[0].source(), ids.String(), times.String()))
	})
	switch {
	case errors.Is(err, errServerChanged), errors.Is(err, errConnClosed), ctx.Err() != nil:
		return err
	case isRefusal(err):
		s.log.Warn("cannot check whether this database's outbox has lost events of the rewind; handling them", "topic", p.id.topic, "error", explain(err))
	case err != nil:
		s.log.Warn("cannot check whether this database's outbox has lost events of the rewind; will retry", "topic", p.id.topic, "error", err)
		return timing.Sleep(ctx, time.Second)
	}

	for i, e := range events {
		e.suspect = false
		e.lost = err == nil && isLost != "" && isLost[i] == '1'
	}
	return nil
}
