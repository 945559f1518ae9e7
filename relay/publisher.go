package relay

import (
	"context"
	"errors"
	"slices"
	"strings"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/outbox"
	"walrelay/postgres/setup"
	"walrelay/postgres/table"
	"walrelay/router"
	"walrelay/sink"
)

// publisher routes events and produces them to Kafka. All sessions of a relay share it.
type publisher struct {
	router  *router.Router
	sink    *sink.Producer
	records records
	program table.Program
	trace   Trace                                              // may be nil
	polled  func(*outbox.Event, delivery.Acker) delivery.Acker // wraps the Acker of an event from the table; may be nil
	listed  func(checkpoint.Saved)                             // called with each checkpoint record that is read; may be nil
	paused  []string                                           // paused topics; used only on the source's goroutine
}

// Trace observes each event when it is read and when Kafka acknowledges it. Its methods are on the
// hot path and must not block. Acked is called on a goroutine of the Kafka client.
type Trace interface {
	Received(outbox.EventID)
	Acked(outbox.EventID)
}

// streamTrace is a Trace that also learns, after Received, that the event came from the WAL.
type streamTrace interface{ Streamed(outbox.EventID) }

// traced reports an event's acknowledgement to a Trace.
type traced struct {
	delivery.Acker
	trace Trace
	id    outbox.EventID
}

func (t traced) Acked(token uint64, err error) {
	if err == nil {
		t.trace.Acked(t.id)
	}
	t.Acker.Acked(token, err)
}

func (p *publisher) Publish(ev *outbox.Event, token uint64, to delivery.Acker) error {
	if p.trace != nil {
		p.trace.Received(ev.ID)
		if t, ok := p.trace.(streamTrace); ok && ev.Position.LSN != 0 {
			t.Streamed(ev.ID)
		}
		to = traced{to, p.trace, ev.ID}
	}
	if ev.Position.LSN == 0 && p.polled != nil {
		to = p.polled(ev, to)
	}

	e := p.records.Acquire()
	if err := p.produce(ev, e, token, to); err != nil {
		p.sink.Release(e)
		return err
	}
	return nil
}

// produce builds the event's record in e, and passes it to the sink. The sink owns e unless there is an error.
func (p *publisher) produce(ev *outbox.Event, e *sink.Entry, token uint64, to delivery.Acker) error {
	if err := p.router.Route(ev, &e.Record); err != nil {
		if _, tooLarge := errors.AsType[*setup.ExpansionError](err); tooLarge {
			p.sink.CountRefused(sink.TooLarge)
		}
		return err
	}
	if slices.Contains(p.paused, e.Record.Topic) {
		return &delivery.PausedError{Topic: strings.Clone(e.Record.Topic), Program: p.program}
	}

	err := p.sink.Produce(e, to, token)
	if !errors.Is(err, sink.ErrPending) {
		return err
	}
	if p.sink.Queue(e, to, token) { // it waits there until its topic is ready
		return nil
	}
	return delivery.ErrPending
}

// Resume starts an exactly-once session and returns the last committed checkpoint record.
func (p *publisher) Resume(ctx context.Context, shard string) (checkpoint.Saved, error) {
	saved, err := p.sink.Resume(ctx, shard)
	if err != nil {
		return saved, resumeError{err}
	}
	if p.listed != nil {
		p.listed(saved)
	}
	return saved, nil
}

// resumeError marks a failure to start an exactly-once session as Kafka's, not PostgreSQL's.
type resumeError struct{ error }

func (e resumeError) Unwrap() error { return e.error }

func (p *publisher) Flush() { p.sink.Hurry() }

func (p *publisher) Wake() <-chan struct{} { return p.records.Wake() }

func (p *publisher) FreeBytes() int64 { return p.records.FreeBytes() }

func (p *publisher) Waiting() map[string]int { return p.records.Waiting() }

func (p *publisher) Recall() int { return p.records.Recall() }

func (p *publisher) Revalidate() { p.sink.Revalidate() }
