package doctor

import (
	"context"
	"errors"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/state"
	"walrelay/relay"
)

// lastSettings fails if the relay would refuse to succeed the last leader.
func (d *database) lastSettings(ctx context.Context) {
	_, leavesKeep, err := state.For(&d.outbox).CheckSettings(ctx, d.conn, d.server, d.cfg.Relay.Mode != relay.Polling)
	if d.acceptsChange(err) && leavesKeep {
		d.ok("changed settings", "the last relay ran with RELAY_AFTER_PUBLISH=keep; a leader with mark completes that change by itself")
	}
}

// streamNames reports whether the relay would accept the names of its slot and publication. If not, the
// other checks would advise creating objects with those names.
func (d *database) streamNames(ctx context.Context) bool {
	record, _, err := state.For(&d.outbox).ReadSlot(ctx, d.conn)
	if err != nil { // supportTables reports an unusable walrelay_state
		return true
	}
	return d.acceptsChange(d.slots.CheckNames(ctx, d.conn, d.server, record))
}

// acceptsChange reports the result of a comparison with the stored settings, and returns false if it is a refusal.
func (d *database) acceptsChange(err error) bool {
	const check = "changed settings"
	fatal, refused := errors.AsType[*postgres.FatalError](err)
	if refused {
		d.fail(check, fatal.Reason, do("%s", fatal.Remedy))
	} else if err != nil {
		d.warn(check, err.Error())
	}
	return !refused
}
