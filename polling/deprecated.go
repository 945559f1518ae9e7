package polling

import (
	"context"

	"walrelay/checkpoint"
	"walrelay/internal/engine/delivery"
)

// GiveUp is the former name of CheckDiscarded.
//
// Deprecated: use CheckDiscarded.
func (s *Source) GiveUp(ctx context.Context, p *delivery.PoisonError) (given bool, err error) {
	return s.CheckDiscarded(ctx, p)
}

// Inherit is the former name of RestoreCheckpoint.
//
// Deprecated: use RestoreCheckpoint.
func (s *Source) Inherit(table uint32, from checkpoint.Saved) { s.RestoreCheckpoint(table, from) }
