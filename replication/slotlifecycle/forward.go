package slotlifecycle

import (
	"context"

	"github.com/jackc/pglogrepl"

	"walrelay/postgres/slot"
	"walrelay/postgres/state"
)

// CheckIdle calls Guard.CheckIdle.
func (ctl *Controller) CheckIdle(ctx context.Context) error { return ctl.Guard.CheckIdle(ctx) }

// MustWait calls Guard.MustWait.
func (ctl *Controller) MustWait(ctx context.Context) (string, error) { return ctl.Guard.MustWait(ctx) }

// Abandon calls Guard.Abandon.
func (ctl *Controller) Abandon(ctx context.Context) error { return ctl.Guard.Abandon(ctx) }

// ReplaceLostSlot calls Guard.ReplaceLostSlot.
func (ctl *Controller) ReplaceLostSlot(ctx context.Context) error {
	return ctl.Guard.ReplaceLostSlot(ctx)
}

// GuardWhilePolling calls Guard.WhilePolling.
func (ctl *Controller) GuardWhilePolling(leads func() bool) *GuardLoop {
	return ctl.Guard.WhilePolling(leads)
}

// GuardBetweenSessions calls Guard.BetweenSessions.
func (ctl *Controller) GuardBetweenSessions() *GuardLoop { return ctl.Guard.BetweenSessions() }

// Skip calls Skipper.Skip.
func (ctl *Controller) Skip(u *Undecodable) { ctl.Skipper.Skip(u) }

// PublicationStart calls Skipper.PublicationStart.
func (ctl *Controller) PublicationStart() (pglogrepl.LSN, bool) {
	return ctl.Skipper.PublicationStart()
}

// LastGap calls Gaps.Last.
func (ctl *Controller) LastGap() *state.Gap { return ctl.Gaps.Last() }

// WALOnly calls Deletes.WALOnly.
func (ctl *Controller) WALOnly() bool { return ctl.Deletes.WALOnly() }

// ObserveDeletes calls Deletes.Observe.
func (ctl *Controller) ObserveDeletes(deleted bool) { ctl.Deletes.Observe(deleted) }

// StreamEnded calls Crashes.StreamEnded.
func (ctl *Controller) StreamEnded(reached pglogrepl.LSN, err error) {
	ctl.Crashes.StreamEnded(reached, err)
}

// LastStatus calls LastKnown.Status.
func (ctl *Controller) LastStatus() (slot.Status, string) { return ctl.LastKnown.Status() }

// Streamed calls LastKnown.Streamed.
func (ctl *Controller) Streamed() bool { return ctl.LastKnown.Streamed() }

// ForgetStream calls LastKnown.ForgetStream.
func (ctl *Controller) ForgetStream() { ctl.LastKnown.ForgetStream() }
