package polling

import (
	"context"
	"slices"

	"walrelay/checkpoint"
)

// resume loads the checkpoint record in exactly-once, so that polls exclude rows already published.
func (x *session) resume(ctx context.Context) error {
	s, err := x.shared.Guarantee.Resume(ctx, x.conn.Conn, x.outbox, x.info)
	if s == nil {
		return err
	}
	// s.Ahead lists rows that a stream published and would settle when it replays them. Polling
	// must settle them instead, because a later stream skips every transaction that is visible now.
	s.Unsettled, s.Ahead = append(s.Unsettled, s.Ahead...), nil
	lost, err := x.updatesLost(ctx, s)
	if lost {
		x.log.Warn("exactly-once: a published row is pending again, as after a failover or restore, so later events may be published again too")
		s.Unsettled = nil
	}
	x.source.RestoreCheckpoint(x.info.TableOID, *s)
	return err
}

// updatesLost reports whether a row that was settled before the listed ones is pending. It will be
// published again, so they must follow it, or their keys would end on an older event.
func (x *session) updatesLost(ctx context.Context, s *checkpoint.Saved) (bool, error) {
	listed := slices.ContainsFunc(s.Unsettled, func(p checkpoint.Pending) bool { return p.Row == s.Witness })
	if listed || len(s.Unsettled) == 0 || !s.Witness.IsComplete() || x.source.afterPublish == checkpoint.Keep || x.info.Model.ReusableIDs() {
		return false, nil
	}
	pending, err := x.source.pendingOutboxRows(ctx, x.conn.Conn, x.info, []checkpoint.Pending{{Row: s.Witness}})
	return len(pending) > 0, err
}

// RestoreCheckpoint adopts the checkpoint record of a table. In exactly-once, call it before Copy.
func (s *Source) RestoreCheckpoint(table uint32, from checkpoint.Saved) {
	s.carried.table, s.carried.unsettled = table, from.Unsettled
	s.record.Restore(from)
}

// Unsettled returns the published outbox rows that could not be settled. Call it between sessions.
func (s *Source) Unsettled() []checkpoint.Pending { return s.carried.unsettled }
