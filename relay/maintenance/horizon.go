package maintenance

import (
	"context"
	"errors"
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

// errStreamLags postpones the first deletion. Later rounds fall back on an earlier snapshot.
var errStreamLags = errors.New("the stream has not caught up yet, so it is unknown which rows were inserted as published")

// horizon keeps retention from rows that the stream has not read. A row can be expired as soon as it is inserted, and
// only the stream can tell that it was never sent.
type horizon struct {
	streamed func() (pglogrepl.LSN, bool) // see Options.Streamed

	passed  *snapshot // the stream has read all that is visible in it
	awaited *snapshot // a later one
}

type snapshot struct {
	lsn     pglogrepl.LSN
	nextXID uint32
	running string // an array of transaction ids
}

func (h *horizon) position() (lsn pglogrepl.LSN, streams bool) {
	if h.streamed == nil {
		return 0, false
	}
	return h.streamed()
}

// advance waits briefly for the stream to pass the present.
func (h *horizon) advance(ctx context.Context, conn *pgx.Conn) error {
	if _, streams := h.position(); !streams {
		h.passed = nil
		h.awaited = nil
		return nil
	}

	h.check()
	if h.awaited == nil {
		var now snapshot
		err := postgres.Prepared(ctx, conn, `/* walrelay:retention-horizon */
SELECT pg_current_wal_flush_lsn(), pg_snapshot_xmax(s)::xid::text::bigint, ARRAY(SELECT pg_snapshot_xip(s)::xid)::text FROM pg_current_snapshot() s`).
			Scan(&now.lsn, &now.nextXID, &now.running)
		if err != nil {
			return fmt.Errorf("read the current snapshot: %w", err)
		}
		h.awaited = &now
	}

	for began := time.Now(); h.awaited != nil && time.Since(began) < horizonWait; h.check() {
		if err := timing.Sleep(ctx, horizonPoll); err != nil {
			return err
		}
	}
	if h.passed == nil {
		return errStreamLags
	}
	return nil
}

func (h *horizon) check() {
	if lsn, _ := h.position(); h.awaited != nil && lsn >= h.awaited.lsn {
		h.passed = h.awaited
		h.awaited = nil
	}
}

// conditionSQL returns AND and the condition that the stream has read a row o, or "". A frozen row keeps its xmin,
// which can have any age.
func (h *horizon) conditionSQL() string {
	if h.passed == nil {
		return ""
	}
	return fmt.Sprintf(" AND age(o.xmin) NOT BETWEEN 0 AND age('%d'::xid) AND o.xmin <> ALL (%s::xid[])", h.passed.nextXID, postgres.Literal(h.passed.running))
}
