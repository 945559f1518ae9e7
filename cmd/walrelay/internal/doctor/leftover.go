package doctor

import (
	"context"
	"errors"
	"fmt"

	"walrelay/internal/size"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
)

// checkLeftoverSlot warns about the relay's slot in polling mode, in which nothing advances it.
func (d *database) checkLeftoverSlot(ctx context.Context) {
	const check = "slot"
	s, found, err := slot.Find(ctx, d.conn, d.cfg.Replication.Slot)
	if found {
		err = d.slots.Owner().Verify(ctx, d.conn, s.Name)
	}

	if _, foreign := errors.AsType[*slot.ForeignError](err); foreign || err == nil && !found {
		return
	}
	if err != nil {
		d.warn(check, "cannot check for a leftover slot: "+err.Error())
		return
	}

	unread := fmt.Sprintf("%q retains %s of WAL, and RELAY_MODE=polling never reads it", s.Name, size.About(s.RetainedBytes))
	switch shows, err := state.For(&d.outbox).ReadShows(ctx, d.conn, d.server); {
	case err != nil:
		d.warn(check, unread, do("%s", slot.UnknownAdvice(err)))
	case shows == state.ShowsSome:
		d.warn(check, unread, do(slot.UnreadAdvice))
	case s.PID != 0:
		d.warn(check, fmt.Sprintf("%q is in use by pid %d, and will retain WAL once every relay polls", s.Name, s.PID),
			do("unless the relays will poll only temporarily, run walrelay slot drop after the last streaming relay has stopped"))
	default:
		d.warn(check, unread+"; drop it unless the relay polls only temporarily", shell("walrelay slot drop"))
	}
}
