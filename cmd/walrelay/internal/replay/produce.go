package replay

import (
	"context"
	"slices"
	"time"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/format/identity"
	"walrelay/outbox"
	"walrelay/router"
	"walrelay/sink"
)

// replayedHeader returns the first header of every replayed record.
func replayedHeader() router.Header {
	return router.Header{Key: identity.ReplayedHeader, Value: []byte("true")}
}

// producePage produces the page's rows in order, until a produce fails or stopCtx is done. It
// records and skips unpublishable rows.
func (r *Replay) producePage(stopCtx, abortCtx context.Context, t *rowSource, p *page) error {
	// Flush on return instead of lingering: no more records follow until these are acknowledged.
	defer r.sink.Hurry()
	for i := range p.rows {
		if err := r.throttle(stopCtx); err != nil {
			return err
		}
		if p.failure.Load() != nil {
			return nil
		}
		err := r.produceRow(stopCtx, t, p, i)
		if err != nil && !isRowError(err) {
			return err
		}
		if err != nil {
			p.skip(i, err)
		}
		p.produced = i + 1
		if p.rows[i].position <= r.isolateTo {
			r.sink.Hurry()
			r.await(abortCtx, p)
			if f := p.failure.Load(); f != nil && sink.Classify(*f) == sink.Row {
				// This row was sent alone, so it must be the one that Kafka rejected.
				p.skip(i, *f)
				p.failure.Store(nil)
			}
		}
	}
	return nil
}

// throttle waits until the rate limit allows the next event.
func (r *Replay) throttle(stopCtx context.Context) error {
	if d := r.limiter.wait(time.Now()); d > 0 {
		r.sink.Hurry()
		return postgres.Sleep(stopCtx, d)
	}
	return stopCtx.Err()
}

func (r *Replay) produceRow(stopCtx context.Context, t *rowSource, p *page, i int) error {
	ev, err := t.reader.Rows.Row(p.rows[i].values, p.rows[i].large)
	if ev != nil { // ev can be partly filled in even if decoding failed
		if p.rows[i].event = string(ev.IDText); ev.IDText == nil {
			p.rows[i].event = ev.ID.String()
		}
	}
	if err != nil {
		return err
	}
	if p.rows[i].large {
		return errTooLarge
	}
	e := r.sink.Acquire()
	if err := r.route(ev, &e.Record); err != nil {
		r.sink.Release(e)
		return err
	}
	p.inFlight.Add(1) // before Send, because the acknowledgement may arrive before it returns
	if err := r.sink.Send(stopCtx, e, p, uint64(i)); err != nil {
		p.inFlight.Add(-1)
		return err
	}
	return nil
}

// route builds the record of a replayed event.
func (r *Replay) route(ev *outbox.Event, rec *router.Record) error {
	if r.o.Topic != "" {
		ev.Topic = []byte(r.o.Topic)
	}
	if err := r.router.Route(ev, rec); err != nil {
		return err
	}
	rec.Headers = slices.Insert(rec.Headers, 0, replayedHeader())
	return nil
}

// await waits until none of the page's records is in flight, or abortCtx is done.
func (r *Replay) await(abortCtx context.Context, p *page) {
	for p.inFlight.Load() > 0 {
		select {
		case <-p.wake:
		case <-abortCtx.Done():
			return
		}
	}
}

// skip marks a row as unpublishable.
func (p *page) skip(i int, err error) {
	p.rows[i].fault = &Fault{RowID: p.rows[i].id, EventID: p.rows[i].event, Err: err}
}
