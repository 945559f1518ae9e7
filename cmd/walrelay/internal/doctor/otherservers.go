package doctor

import (
	"context"
	"fmt"

	"walrelay/internal/size"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
)

// checkOtherServers looks for the relay's slot on the other hosts of DATABASE_URL. A former primary keeps
// it after a switchover, and no relay advances it there.
func (d *database) checkOtherServers(ctx context.Context) {
	const check = "other hosts"
	servers := postgres.Servers(d.outbox.Database)
	if len(servers) < 2 {
		return
	}

	clean := true
	for _, server := range servers {
		copies := onceValue(d.checker, "slots on "+server.Address+" in "+d.server.Database, func() []slotCopy {
			copies, err := d.readSlotCopies(ctx, server)
			if err != nil {
				text, _ := explain(err)
				d.skip(check, fmt.Sprintf("cannot look for the relay's slot on %s: %s", server.Address, text))
			}
			return copies
		})

		clean = clean && copies != nil
		for _, m := range d.managers() {
			for _, c := range copies {
				harm := c.harm(m.Names.Slot(), uint64(m.MaxRetainedWAL))
				if harm == "" {
					continue
				}

				clean = false
				d.warn(check, fmt.Sprintf("%s, probably a former primary, has its own slot %q, which retains %s of WAL: %s",
					server.Address, c.Name, size.About(c.RetainedBytes), harm),
					d.dropCopySteps(ctx, m, server.Address, c.Name)...)
			}
		}
	}

	if clean {
		d.ok(check, "no other host of DATABASE_URL has an abandoned slot of this relay")
	}
}

// dropCopySteps returns the advice for a slot that the relay has abandoned on the server at address.
func (d *database) dropCopySteps(ctx context.Context, m *slot.Manager, address, name string) []Step {
	drop := do("connect to %s, not to the primary, and run there: %s", address, sql("%s", slot.DropSQL(name)).Text)

	shows, _ := state.ReadShows(ctx, d.conn, m.Outbox, d.server) // ShowsUnknown after an error
	if shows == state.ShowsAll {
		return []Step{drop}
	}

	caution := do("if the relay had not caught up before the switchover, this slot may have the only copy of some events: " +
		"keep it until you have recovered them (docs/advanced/without-marks.md#after-a-gap)")
	return []Step{caution, drop}
}

// slotCopy is a slot on another server than the primary.
type slotCopy struct {
	slot.Slot
	settings   slot.Settings
	onPrimary  bool   // the primary has a slot with the same name in the same database
	primaryLag uint64 // of that slot
}

// readSlotCopies returns a server's slots in the outbox's database. The result for the primary is empty, but not nil.
func (d *database) readSlotCopies(ctx context.Context, server postgres.Server) ([]slotCopy, error) {
	conn, err := postgres.Connect(ctx, server.Config, 0)
	if err != nil {
		return nil, err
	}
	defer postgres.Close(conn.PgConn())

	copies := []slotCopy{}
	if postgres.SameServer(conn.PgConn(), d.conn.PgConn()) {
		return copies, nil
	}

	all, err := slot.List(ctx, conn)
	if err != nil {
		return nil, err
	}

	for _, s := range all {
		if s.Database != d.server.Database {
			continue
		}

		settings, err := slot.ReadSettings(ctx, conn, s.Name)
		if err != nil {
			return nil, err
		}

		original, _, err := slot.Find(ctx, d.conn, s.Name)
		if err != nil {
			return nil, err
		}

		c := slotCopy{Slot: s, settings: settings, onPrimary: original.Database == s.Database}
		if c.onPrimary {
			c.primaryLag = original.LagBytes
		}
		copies = append(copies, c)
	}

	return copies, nil
}

// harm returns the consequence if the relay that now uses the slot named present has abandoned c, or "".
// PostgreSQL and Patroni keep legitimate copies on standbys, which follow the slot of the primary.
func (c slotCopy) harm(present string, maxRetained uint64) string {
	limit := uint64(inactiveSlotLimit)
	if maxRetained > 0 {
		limit = min(limit, maxRetained)
	}

	switch {
	case c.settings.Synced, c.PID != 0:
		return ""
	case slot.AreAlternatives(c.Name, present) && !c.onPrimary:
		return fmt.Sprintf("it can fill that server's disk, and because the relay now uses %q, a switch back can resend all events since the switchover", present)
	case c.Name != present:
		return ""
	case c.settings.Failover:
		return "it blocks slot synchronization, and can fill that server's disk"
	case c.LagBytes >= c.primaryLag+limit:
		return "nothing advances it, so it can fill that server's disk"
	}

	return ""
}
