package polling

import (
	"context"
	"fmt"
	"math"
	"time"

	"walrelay/delivery/batch"
	"walrelay/postgres/table"
)

// recheckInterval is how often one range below the floor is read; see table.Outbox.RecheckFloor.
const recheckInterval = 5 * time.Second

// idRange bounds the ids that a poll reads in a table with the HOT layout, which has no index on
// pending rows. The range always starts at the table.Floor, so rows are still read in id order.
type idRange struct {
	floor     int64
	span      uint64
	found     bool // the last poll returned rows
	rechecked time.Time
}

// pollRange is like poll, but skips the ids that are known not to be pending.
func (s *session) pollRange(stopCtx, abortCtx context.Context) (b *batch.Batch, more bool, err error) {
	switch {
	case s.info.Layout.HOT:
		return s.pollHOT(stopCtx, abortCtx)
	case s.floor != nil:
		return s.pollAboveFloor(abortCtx)
	case s.info.Model.MayHaveUnsortedRows():
		return s.pollOldRows(stopCtx, abortCtx)
	}
	return s.poll(abortCtx, nil)
}

// pollAboveFloor restricts the query to the ids from s.floor on.
func (s *session) pollAboveFloor(ctx context.Context) (b *batch.Batch, more bool, err error) {
	if err := movePollFloor(ctx, s.conn.Conn, s.outbox, s.info, s.floor); err != nil {
		return nil, false, err
	}

	if s.floor.missed {
		// Whatever wrote that row may do so regularly, and only the ordinary query keeps such rows in order.
		s.floor = nil
		s.log.Warn("a pending row has appeared among the ids that polls skip under an old snapshot, and newer rows may have overtaken it: "+
			"polls no longer skip ids", "table", s.outbox.Table.String(),
			"possible_cause", "the row was made pending again, or inserted with an old id",
			"remedy", "if polls become slow, end the old snapshot or restart the relay")
		return s.poll(ctx, nil)
	}

	b, more, err = s.poll(ctx, s.floor.filter())
	if b != nil {
		s.floor.rows += b.Len()
	}

	return b, more, err
}

// pollHOT restricts the query to s.ids.
func (s *session) pollHOT(stopCtx, abortCtx context.Context) (b *batch.Batch, more bool, err error) {
	r := &s.ids
	due := time.Since(r.rechecked) >= recheckInterval
	if due {
		r.rechecked = time.Now()
		if err := s.outbox.RecheckFloor(abortCtx, s.conn.Conn, s.info); err != nil {
			return nil, false, err
		}
	}

	floor := s.outbox.Floor(s.info)
	if due || r.found || floor.Ceiling(table.RangeRows) != math.MaxInt64 {
		err := s.outbox.RaiseFloor(abortCtx, s.conn.Conn, s.info, func(ctx context.Context) error {
			if err := stopCtx.Err(); err != nil {
				return err
			}
			return s.conn.Ping(ctx)
		})

		if stopCtx.Err() != nil {
			return nil, false, nil
		}
		if err != nil {
			return nil, false, err
		}
	}

	if r.span == 0 || r.floor != floor.ID() {
		r.floor = floor.ID()
		r.span = table.RangeRows
	}

	ceiling := floor.Ceiling(r.span)
	b, more, err = s.poll(abortCtx, fmt.Appendf(nil, "{%d,%d}", r.floor, ceiling))
	r.found = b != nil

	if !more && ceiling != math.MaxInt64 {
		// A locked row or a long transaction may pin the floor, and later rows must not wait for it.
		r.span = r.span<<1 | 1
		more = true
	}

	return b, more, err
}
