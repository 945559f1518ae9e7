package delivery

import (
	"context"
	"errors"
	"slices"
	"strings"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres/table"
	"walrelay/router"
	"walrelay/sink"
)

// Kafka routes events and produces them to Kafka. All sessions of a relay share it.
type Kafka struct {
	Records
	router  *router.Router
	sink    *sink.Producer
	program table.Program
	trace   Trace     // may be nil
	polled  PolledLog // may be nil
	paused  []string  // used only on the source's goroutine
}

// PolledLog remembers the rows that were published from the table, so that a later stream skips them.
type PolledLog interface {
	// Track wraps the Acker of such a row.
	Track(*outbox.Event, Acker) Acker
	// Listed is called with each checkpoint record that is read.
	Listed(checkpoint.Record)
}

// NewKafka returns the Publisher of a relay. trace may be nil.
func NewKafka(routes *router.Router, producer *sink.Producer, records Records, program table.Program, trace Trace) *Kafka {
	return &Kafka{Records: records, router: routes, sink: producer, program: program, trace: trace}
}

// ReportPolledTo must be called before the first session, if the relay can stream.
func (k *Kafka) ReportPolledTo(log PolledLog) { k.polled = log }

// Paused returns the paused topics.
func (k *Kafka) Paused() []string { return k.paused }

// Pause replaces the paused topics.
func (k *Kafka) Pause(topics []string) { k.paused = topics }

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
	Acker
	trace Trace
	id    outbox.EventID
}

func (t traced) Acked(token uint64, err error) {
	if err == nil {
		t.trace.Acked(t.id)
	}
	t.Acker.Acked(token, err)
}

func (k *Kafka) Publish(ev *outbox.Event, token uint64, to Acker) error {
	if k.trace != nil {
		k.trace.Received(ev.ID)
		if t, ok := k.trace.(streamTrace); ok && ev.Position.LSN != 0 {
			t.Streamed(ev.ID)
		}
		to = traced{to, k.trace, ev.ID}
	}
	if ev.Position.LSN == 0 && k.polled != nil {
		to = k.polled.Track(ev, to)
	}

	e := k.Acquire()
	if err := k.produce(ev, e, token, to); err != nil {
		k.sink.Release(e)
		return err
	}
	return nil
}

// produce builds the event's record in e, and passes it to the sink. The sink owns e unless there is an error.
func (k *Kafka) produce(ev *outbox.Event, e *sink.Entry, token uint64, to Acker) error {
	if err := k.router.Route(ev, &e.Record); err != nil {
		if _, tooLarge := errors.AsType[*router.ExpansionError](err); tooLarge {
			k.sink.CountRefused(sink.TooLarge)
		}
		return err
	}
	if slices.Contains(k.paused, e.Record.Topic) {
		return &PausedError{Topic: strings.Clone(e.Record.Topic), program: k.program}
	}

	err := k.sink.Produce(e, to, token)
	if !errors.Is(err, sink.ErrPending) {
		return err
	}
	if k.sink.Queue(e, to, token) { // it waits there until its topic is ready
		return nil
	}
	return ErrPending
}

// Resume starts an exactly-once session and returns the last committed checkpoint record.
func (k *Kafka) Resume(ctx context.Context, shard string) (checkpoint.Record, error) {
	saved, err := k.sink.Resume(ctx, shard)
	if err != nil {
		return saved, ResumeError{err}
	}
	if k.polled != nil {
		k.polled.Listed(saved)
	}
	return saved, nil
}

// ResumeError marks a failure to start an exactly-once session as Kafka's, not PostgreSQL's.
type ResumeError struct{ error }

func (e ResumeError) Unwrap() error { return e.error }

func (k *Kafka) Flush() { k.sink.SendNow() }

func (k *Kafka) Revalidate() { k.sink.Revalidate() }
