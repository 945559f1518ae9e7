package polling

import (
	"context"
	"slices"
	"sync/atomic"

	"walrelay/checkpoint"
	"walrelay/internal/store/table"
)

// recordState is polling's part of the exactly-once checkpoint record: the published, unsettled
// rows. It also preserves the stream's position, without which a later stream would redeliver
// events.
type recordState struct {
	stream checkpoint.Saved // the restored record, without its unsettled rows
	rows   atomic.Pointer[[]checkpoint.Pending]
}

// resume loads the checkpoint record in exactly-once, so that polls exclude rows already published.
func (x *session) resume(ctx context.Context, v table.Info) error {
	s, err := x.shared.Guarantee.Resume(ctx, x.conn, x.outbox, v)
	if s == nil {
		return err
	}
	// s.Ahead lists rows that a stream published and would settle when it replays them. Polling
	// must settle them instead, because a later stream skips every transaction that is visible now.
	s.Unsettled, s.Ahead = append(s.Unsettled, s.Ahead...), nil
	x.source.RestoreCheckpoint(v.TableOID, *s)
	return nil
}

// RestoreCheckpoint adopts the checkpoint record of a table. In exactly-once, call it before Copy.
func (s *Source) RestoreCheckpoint(table uint32, from checkpoint.Saved) {
	rows := from.Unsettled
	s.carried.table, s.carried.unsettled = table, rows
	from.Unsettled = nil
	s.record.stream = from
	s.record.rows.Store(&rows)
}

// Unsettled returns the published outbox rows that could not be settled. Call it between sessions.
func (s *Source) Unsettled() []checkpoint.Pending { return s.carried.unsettled }

// updateRecord makes the current unsettled rows available to Save, which runs on another goroutine.
func (x *session) updateRecord() {
	if !x.shared.Guarantee.Transactional() {
		return
	}
	rows := slices.DeleteFunc(slices.Clone(x.unsettled), func(p checkpoint.Pending) bool { return p.Parked })
	switch { // during a retry, x.unsettled holds only dead letters; add the outbox rows
	case x.retries == nil:
	case x.retries.background:
		rows = append(rows, x.retries.hostRows...)
	default:
		rows = append(rows, x.source.carried.unsettled...)
	}
	x.record.rows.Store(&rows)
}
