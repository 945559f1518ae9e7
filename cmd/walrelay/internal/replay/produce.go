package replay

import (
	"context"
	"errors"
	"slices"

	"golang.org/x/time/rate"

	"walrelay/delivery"
	"walrelay/internal/timing"
	"walrelay/outbox"
	"walrelay/outbox/identity"
	"walrelay/router"
	"walrelay/sink"
)

// producePage produces the page's rows in order, until a produce fails or stopCtx is done. It
// records and skips unpublishable rows.
func (r *Replay) producePage(stopCtx, abortCtx context.Context, src *rowSource, p *page) error {
	// Flush on return instead of lingering: no more records follow until these are acknowledged.
	defer r.sink.SendNow()

	var suspects []int
	for i := 0; i < len(p.rows) && p.rows[i].position <= r.isolateTo; i++ {
		suspects = append(suspects, i)
	}

	first := len(suspects)
	send := func(group []int) (rejection, err error) { return r.resend(stopCtx, abortCtx, src, p, group) }
	skip := func(i int, rejection error) error { p.skip(i, rejection); return nil }
	err := delivery.Bisect(suspects, send, skip, p.done)
	for i := first; i < len(p.rows) && err == nil; i++ {
		err = r.produceOrSkip(stopCtx, src, p, i, p.rows[i].values)
	}

	if errors.Is(err, errPageFailed) {
		return nil
	}

	return err
}

// errPageFailed means that a produce has failed, so that no later row may follow. See page.failure.
var errPageFailed = errors.New("an earlier row has failed")

// resend produces some rows of a rejected batch, and waits for their results.
func (r *Replay) resend(stopCtx, abortCtx context.Context, src *rowSource, p *page, group []int) (rejection, err error) {
	for _, i := range group {
		values := slices.Clone(p.rows[i].values)
		for k := range values {
			values[k] = slices.Clone(values[k]) // bytea is decoded in place
		}

		err := r.produceOrSkip(stopCtx, src, p, i, values)
		if errors.Is(err, errPageFailed) {
			break
		}
		if err != nil {
			return nil, err
		}
	}

	r.sink.SendNow()
	r.await(abortCtx, p)

	failure := p.Failure()
	if failure == nil || abortCtx.Err() != nil {
		return nil, abortCtx.Err()
	}
	if sink.Classify(failure) != sink.Row {
		return nil, errPageFailed
	}

	p.failure.Store(nil)
	return failure, nil
}

// produceOrSkip produces row i, which has the given values, or skips it if it is unpublishable.
func (r *Replay) produceOrSkip(stopCtx context.Context, src *rowSource, p *page, i int, values [][]byte) error {
	if err := r.throttle(stopCtx); err != nil {
		return err
	}

	if p.failure.Load() != nil {
		return errPageFailed
	}

	if err := r.produceRow(stopCtx, src, p, i, values); isRowError(err) {
		p.skip(i, err)
	} else if err != nil {
		return err
	}

	p.produced = max(p.produced, i+1)
	return nil
}

// newLimiter returns a limiter of events per second, where 0 means unlimited. Its burst is the events
// of 10 ms, which absorbs timer jitter but does not make up for a Kafka outage.
func newLimiter(perSecond int) *rate.Limiter {
	if perSecond == 0 {
		return rate.NewLimiter(rate.Inf, 0)
	}
	return rate.NewLimiter(rate.Limit(perSecond), max(1, perSecond/100))
}

// throttle waits until the rate limit allows the next event.
func (r *Replay) throttle(stopCtx context.Context) error {
	if d := r.limiter.Reserve().Delay(); d > 0 {
		r.sink.SendNow()
		return timing.Sleep(stopCtx, d)
	}
	return stopCtx.Err()
}

func (r *Replay) produceRow(stopCtx context.Context, src *rowSource, p *page, i int, values [][]byte) error {
	ev, err := src.reader.Rows.Row(values, p.rows[i].large)
	if ev != nil { // ev can be partly filled in even if decoding failed
		p.rows[i].event = string(ev.IDText)
		if ev.IDText == nil {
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

	rec.Headers = slices.Insert(rec.Headers, 0, router.Header{Key: identity.ReplayedHeader, Value: []byte("true")})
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
