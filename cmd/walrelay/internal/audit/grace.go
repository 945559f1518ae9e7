package audit

import (
	"context"
	"time"

	"walrelay/cmd/walrelay/internal/reader"
	"walrelay/postgres"
	"walrelay/postgres/shard"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
)

// gracePeriod is the age at which a row counts as published with RELAY_AFTER_PUBLISH=keep.
const gracePeriod = time.Minute

// publishedBefore returns the time before which a row counts as published with RELAY_AFTER_PUBLISH=keep.
// The rows that a gap has missed get no grace period, because no relay is about to publish them.
func publishedBefore(ctx context.Context, rd *reader.Reader) (time.Time, error) {
	now := time.Now()
	before := now.Add(-gracePeriod)
	sharding, err := state.ShardingOf(rd.Outbox).Read(ctx, rd.Conn, rd.Server)
	if err != nil {
		return before, err
	}

	for _, id := range shard.All(sharding.Count) {
		record, gap, err := state.SlotOf(rd.Outbox.ForShard(id)).Read(ctx, rd.Conn)
		if postgres.IsUnreadable(err) {
			return before, nil
		}
		if err != nil {
			return now, err
		}

		lost, err := slotLost(ctx, rd, record)
		switch {
		case err != nil, lost, gap.Unrecovered() && gap.Open:
			return now, err
		case gap.Unrecovered() && gap.At.After(before):
			before = gap.At
		}
	}

	return before, nil
}

// slotLost reports whether the recorded slot is gone, invalidated or replaced, which no relay may have noticed yet.
func slotLost(ctx context.Context, rd *reader.Reader, record state.SlotRecord) (bool, error) {
	if rd.Server.Standby || record.Slot == "" { // a standby need not have the slot
		return false, nil
	}
	s, found, err := slot.Find(ctx, rd.Conn, record.Slot)
	return !found || s.Status == "lost" || s.PID == 0 && record.Limit != 0 && s.Confirmed > record.Limit, err
}
