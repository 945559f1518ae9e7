package polling

import (
	"context"
	"fmt"
	"math"
	"time"

	"walrelay/internal/engine/delivery"
	"walrelay/internal/store/table"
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

// pollRange is like poll, but restricts the query to x.ids if the table has the HOT layout.
func (x *session) pollRange(stopCtx, abortCtx context.Context) (b *delivery.Batch, more bool, err error) {
	if !x.info.Layout.HOT {
		return x.poll(abortCtx, nil)
	}
	r := &x.ids
	due := time.Since(r.rechecked) >= recheckInterval
	if due {
		r.rechecked = time.Now()
		if err := x.outbox.RecheckFloor(abortCtx, x.conn.Conn, x.info); err != nil {
			return nil, false, err
		}
	}
	floor := x.outbox.Floor(x.info)
	if due || r.found || floor.Ceiling(table.RangeRows) != math.MaxInt64 {
		err := x.outbox.RaiseFloor(abortCtx, x.conn.Conn, x.info, func(ctx context.Context) error {
			if err := stopCtx.Err(); err != nil {
				return err
			}
			return x.conn.Ping(ctx)
		})
		if stopCtx.Err() != nil {
			return nil, false, nil
		}
		if err != nil {
			return nil, false, err
		}
	}
	if r.span == 0 || r.floor != floor.ID() {
		r.floor, r.span = floor.ID(), table.RangeRows
	}
	ceiling := floor.Ceiling(r.span)
	b, more, err = x.poll(abortCtx, fmt.Appendf(nil, "{%d,%d}", r.floor, ceiling))
	r.found = b != nil
	if !more && ceiling != math.MaxInt64 {
		// A locked row or a long transaction may pin the floor, and later rows must not wait for it.
		r.span, more = r.span<<1|1, true
	}
	return b, more, err
}
