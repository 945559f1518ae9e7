package polling

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"walrelay/decoder"
	"walrelay/internal/store/deadletter"
	"walrelay/internal/store/table"
)

// routeDeadLetters passes the waiting dead letters through the router, and stores their topics and keys
// where these differ. It skips those that this relay has routed before, unless they have changed.
func (x *session) routeDeadLetters(ctx context.Context, v table.Info, schema deadletter.Schema) error {
	s, store, routing := x.source, deadletter.For(x.outbox), schema.ForRouting()
	horizon, since, err := store.NextHorizon(ctx, x.conn, v, schema, s.carried.routed)
	if err != nil {
		return err
	}
	changed := s.selectDeadLetters(v, routing, store.ChangedSQL())
	changed.tag = "letter-routes"
	if err := x.prepareRead(ctx, changed, routing.Columns, routing.DecoderOptions, routesName); err != nil {
		return err
	}
	var last int64
	for {
		x.statement.filter = fmt.Appendf(nil, "{%d,%d}", last, since)
		b, _, err := x.poll(ctx)
		if err != nil {
			return err
		}
		if b == nil {
			s.carried.routed = horizon
			return nil
		}
		var routes []deadletter.Route
		routes, last, err = x.changedRoutes(b, routing)
		if err != nil {
			return err
		}
		if len(routes) > 0 || time.Since(x.verifiedAt) >= pingEvery {
			if err := x.ping(ctx); err != nil {
				return err
			}
		}
		if err := store.UpdateRoutes(ctx, x.conn, schema, routes); err != nil {
			return err
		}
	}
}

// changedRoutes returns the routes of a batch that differ from the stored ones, and the number of its
// last dead letter.
func (x *session) changedRoutes(b *batch, routing *deadletter.Schema) (routes []deadletter.Route, last int64, err error) {
	letters, moved := x.shared.DeadLetters, 0
	for i, read := range b.rows {
		ev, err := x.statement.rows.Row(b.row(i), read.large)
		if _, partial := errors.AsType[*decoder.RowError](err); err != nil && !partial {
			return nil, 0, err
		}
		stored, err := routing.StoredRoute(ev)
		if err != nil {
			return nil, 0, err
		}
		last = stored.Letter
		now := deadletter.Route{Letter: last, Topic: letters.Topic(ev), Key: bytes.Clone(letters.Key(ev)), KeyUnknown: ev.KeyUnread}
		if !x.outbox.Shard.Whole() { // the stored key determines the shard, and stays
			if now.Key != nil && !now.SameKey(stored) {
				moved++
			}
			now.Key, now.KeyUnknown = stored.Key, stored.KeyUnknown
		}
		if !now.Equal(stored) || read.fault != nil { // PostgreSQL may be unable to send the stored key
			routes = append(routes, now)
		}
	}
	if moved > 0 {
		x.log.Warn("the record keys of dead letters have changed, but they stay in their shard: newer events with their new keys can overtake them", "rows", moved)
	}
	return routes, last, nil
}
