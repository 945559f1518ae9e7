package replication

import (
	"cmp"
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/slot"
	"walrelay/internal/store/table"
)

// inspect describes the table and verifies that the server can stream it.
func (s *Source) inspect(ctx context.Context, conn *pgx.Conn) (table.Info, error) {
	v, err := s.Outbox.Inspect(ctx, conn)
	if err == nil {
		err = cmp.Or(s.Outbox.CheckStreamable(v), s.Outbox.CheckRowFilters(v))
	}
	if err == nil && !postgres.SupportsLogicalDecoding(v.Version, v.WALLevel) {
		err = &postgres.ModeError{
			Cause:  postgres.CauseWALLevel,
			Reason: fmt.Sprintf("wal_level is %s", v.WALLevel),
			Remedy: postgres.WALLevelAdvice,
		}
	}
	return v, err
}

// checkLimit handles a slot that retains too much WAL because the relay is lagging. If the relay can
// poll instead, it returns an error with CauseRetained. Otherwise it warns once each time the limit
// is crossed.
func (s *Source) checkLimit(w slot.Status) error {
	reason := s.slots.OverLimit(w)
	switch {
	case reason == "":
		s.warnedOverLimit.Store(false)
		s.warnedRetention.Store(false)
	case !s.lagsOverLimit(w):
	case s.fallback:
		return &postgres.ModeError{Cause: CauseRetained, Reason: reason, Remedy: "check whether Kafka is unavailable or the table is locked"}
	case !s.warnedOverLimit.Swap(true):
		s.Shared.Log.Warn("the database's disk is at risk: "+reason, "wal_status", w.WALStatus,
			"remedy", "check whether Kafka is unavailable or the table is locked; RELAY_MODE=auto would drop the slot and poll")
	}
	return nil
}

// checkStreamLimit is checkLimit for a running stream. If the stream has caught up, it reports the
// transaction that retains the WAL, once each time the limit is crossed.
func (x *settling) checkStreamLimit(ctx context.Context, w slot.Status) error {
	s := x.source
	// The stream may have advanced since w was read.
	s.settledLSN.Store(uint64(min(w.Current, max(x.record.Confirmed, x.tracker.Confirmable()))))
	if reason := s.slots.OverLimit(w); reason != "" && !s.lagsOverLimit(w) {
		if warned := s.warnedRetention.Swap(true); !warned {
			cause, remedy := slot.ExplainRetention(ctx, x.sql)
			x.log.Warn("the database's disk is at risk: "+reason, "wal_status", w.WALStatus, "reason", cause, "remedy", remedy)
		}
	}
	return s.checkLimit(w)
}

// CauseRetained means that the slot retains too much WAL and must be dropped at once.
const CauseRetained = "retained_wal"
