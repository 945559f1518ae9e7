package retry

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"walrelay/delivery"
	"walrelay/delivery/batch"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/leader"
	"walrelay/postgres/table"
)

// minRoutedRows keeps a small POLLING_BATCH_ROWS from delaying the start of every session.
const minRoutedRows = 1000

// routeDeadLetters passes the waiting dead letters through the router, and stores their topics and keys
// where these differ. It skips those that this relay has routed before, unless they have changed.
func (rt *Retrier) routeDeadLetters(ctx context.Context, conn *batch.LockedConn, info table.Info, schema deadletter.Schema, survey deadletter.Survey) error {
	store := deadletter.For(rt.batches.Marking)
	routing := schema.ForRouting()
	horizon, since, err := store.NextHorizon(ctx, conn.Conn, info, schema, rt.carried.Routed())
	if err != nil {
		return err
	}

	changed := rt.selectDeadLetters(info, routing, store.ChangedSQL())
	changed.Tag = "letter-routes"
	changed.MinRows = minRoutedRows

	reader, err := batch.NewReader(ctx, conn, changed)
	if err != nil {
		return err
	}

	err = survey.Each(ctx, survey.With(deadletter.OpenRows), func(r deadletter.Range) error {
		return rt.routeRange(ctx, reader, routing, r, since)
	})
	if err != nil {
		return err
	}

	rt.carried.SetRouted(horizon)
	return nil
}

// routeRange routes the dead letters of a range that have changed since a transaction.
func (rt *Retrier) routeRange(ctx context.Context, reader *batch.Reader, routing *deadletter.Schema, r deadletter.Range, since int64) error {
	store := deadletter.For(rt.batches.Marking)
	conn := reader.Conn
	for last := r.First - 1; last < r.Last; {
		b, err := reader.Read(ctx, fmt.Appendf(nil, "{%d,%d,%d}", last, since, r.Last))
		if err != nil {
			return err
		}
		if b == nil {
			return nil
		}

		var routes []deadletter.Route
		routes, last, err = rt.changedRoutes(b, routing)
		if err != nil {
			return err
		}
		if len(routes) > 0 || time.Since(conn.VerifiedAt) >= leader.PingInterval {
			if err := conn.Ping(ctx); err != nil {
				return err
			}
		}

		if err := store.UpdateRoutes(ctx, conn.Conn, routes); err != nil {
			return err
		}
		if err := rt.batches.Waiter.Wait(ctx, 0); err != nil {
			return err
		}
	}
	return nil
}

// changedRoutes returns the routes of a batch that differ from the stored ones, and the number of its
// last dead letter.
func (rt *Retrier) changedRoutes(b *batch.Batch, routing *deadletter.Schema) (routes []deadletter.Route, last int64, err error) {
	deadLetters := rt.deps.DeadLetters
	moved := 0
	for i := range b.Len() {
		ev, fault, err := b.Event(i)
		if err != nil {
			return nil, 0, err
		}

		stored, err := routing.StoredRoute(ev)
		if err != nil {
			return nil, 0, err
		}

		last = stored.DeadLetter
		now := deadletter.Route{DeadLetter: last, Topic: deadLetters.Topic(ev), Key: bytes.Clone(deadLetters.Key(ev)), KeyUnknown: ev.KeyUnread}
		if !rt.batches.Marking.Shard.Whole() { // the stored key determines the shard, and stays
			if now.Key != nil && !now.SameKey(stored) {
				moved++
			}
			now.Key = stored.Key
			now.KeyUnknown = stored.KeyUnknown
		}

		_, unsendable := errors.AsType[*delivery.UnsendableError](fault) // the stored key may be the cause
		if unsendable || !now.Equal(stored) {
			routes = append(routes, now)
		}
	}

	if moved > 0 {
		rt.deps.Log.Warn("the record keys of dead letters have changed, but they stay in their shard: newer events with their new keys can overtake them",
			"rows", moved)
	}

	return routes, last, nil
}
