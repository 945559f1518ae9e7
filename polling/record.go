package polling

import (
	"context"

	"walrelay/checkpoint"
)

// resume loads the checkpoint record in exactly-once, so that polls exclude rows already published.
func (s *session) resume(ctx context.Context) error {
	saved, err := s.shared.Guarantee.Resume(ctx, s.conn.Conn, s.outbox, s.info)
	if err != nil {
		return err
	}
	if saved == nil {
		return nil
	}

	// saved.Ahead lists rows that a stream published and would settle when it replays them. Polling
	// must settle them instead, because a later stream skips every transaction that is visible now.
	saved.Unsettled = append(saved.Unsettled, saved.Ahead...)
	saved.Ahead = nil
	s.source.RestoreCheckpoint(s.info.TableOID, *saved)
	return nil
}

// RestoreCheckpoint adopts the checkpoint record of a table. In exactly-once, call it before Copy.
func (s *Source) RestoreCheckpoint(table uint32, from checkpoint.Record) {
	s.Shared.Leadership.Carry(table, from.Unsettled)
	s.record.Restore(from)
}

// Unsettled returns the published outbox rows that could not be settled. Call it between sessions.
func (s *Source) Unsettled() []checkpoint.Pending { return s.Shared.Leadership.Carried() }
