package maintenance

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/internal/timing"
	"walrelay/postgres"
)

const (
	horizonWait = 15 * time.Second // exceeds the longest REPLICATION_STATUS_INTERVAL, at which the stream reports its position
	horizonPoll = 50 * time.Millisecond
)

// horizonSQL returns the end of the WAL, the snapshot, and the catalog_xmin of slot $1. All older transactions have
// ended before the slot's confirmed position.
const horizonSQL = `/* walrelay:retention-horizon */
SELECT pg_current_wal_flush_lsn(), pg_snapshot_xmax(s)::xid, ARRAY(SELECT pg_snapshot_xip(s)::xid)::text,
       coalesce((SELECT catalog_xmin FROM pg_replication_slots WHERE slot_name = $1::text), pg_snapshot_xmin(s)::xid)
FROM pg_current_snapshot() s`

// awaitStream waits briefly for the stream to pass the present, and returns AND and the condition that it has read a row o.
// A row can be expired as soon as it is inserted, and only the stream can tell that it was never sent.
func (r *retention) awaitStream(ctx context.Context, conn *pgx.Conn) (read string, lags bool, err error) {
	var end pglogrepl.LSN
	var next, confirmed uint32
	var running string
	if err := postgres.Prepared(ctx, conn, horizonSQL, r.outbox.Names.Slot()).Scan(&end, &next, &running, &confirmed); err != nil {
		return "", false, fmt.Errorf("read the current snapshot: %w", err)
	}

	const before = " AND age(o.xmin) NOT BETWEEN 0 AND age('%d'::xid)" // a frozen row keeps its xmin, which can have any age
	for began := time.Now(); time.Since(began) < horizonWait; {
		lsn, streams := r.streamed()
		if !streams {
			break
		}
		if lsn >= end {
			return fmt.Sprintf(before+" AND o.xmin <> ALL (%s::xid[])", next, postgres.Literal(running)), false, nil
		}
		if err := timing.Sleep(ctx, horizonPoll); err != nil {
			return "", false, err
		}
	}
	return fmt.Sprintf(before, confirmed), true, nil
}
