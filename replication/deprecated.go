package replication

import (
	"context"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/engine/delivery"
	"walrelay/internal/store/slot"
)

// Behind returns the bytes of WAL between position and current, or 0 if position is unknown.
//
// Deprecated: relay.Status reports the lag of the slot.
func Behind(current, position pglogrepl.LSN) uint64 { return slot.Lag(current, position) }

// WantsTable is the former name of NeedsPolling.
//
// Deprecated: use NeedsPolling.
func WantsTable(err error) bool { return NeedsPolling(err) }

// Leaving is the former name of IsServerShutdown.
//
// Deprecated: use IsServerShutdown.
func Leaving(err error) bool { return IsServerShutdown(err) }

// Look is the former name of HasUsableSlot.
//
// Deprecated: use HasUsableSlot.
func (s *Source) Look(ctx context.Context, sql *pgx.Conn) (exists bool, err error) {
	return s.HasUsableSlot(ctx, sql)
}

// Unkept is the former name of Stateless.
//
// Deprecated: use Stateless.
func (s *Source) Unkept() bool { return s.Stateless() }

// GiveUp is the former name of CheckDiscarded.
//
// Deprecated: use CheckDiscarded.
func (s *Source) GiveUp(ctx context.Context, p *delivery.PoisonError) (bool, error) {
	return s.CheckDiscarded(ctx, p)
}

// Try is the former name of DryRunSettle.
//
// Deprecated: use DryRunSettle.
func (o *Opening) Try(ctx context.Context) error { return o.DryRunSettle(ctx) }

// Alive is the former name of VerifyLock.
//
// Deprecated: use VerifyLock.
func (o *Opening) Alive(ctx context.Context) error { return o.VerifyLock(ctx) }

// Reads is the former name of BeginTableReads.
//
// Deprecated: use BeginTableReads.
func (o *Opening) Reads(ctx context.Context) (bool, error) { return o.BeginTableReads(ctx) }

// Saved is the former name of CheckpointRecord.
//
// Deprecated: use CheckpointRecord.
func (o *Opening) Saved() *checkpoint.Saved { return o.CheckpointRecord() }
