package doctor

import (
	"context"
	"fmt"
	"strings"

	"walrelay/postgres"
	"walrelay/postgres/slot"
)

// checkSlotSettings checks the settings of PostgreSQL 17 and later that can block or invalidate the slot.
func (d *database) checkSlotSettings(ctx context.Context) {
	if d.server.Version < 170000 {
		return
	}

	s, err := slot.ReadSettings(ctx, d.conn, d.cfg.Replication.Slot)
	if err != nil {
		d.warn("failover", err.Error())
		return
	}

	d.checkFailover(s)
	if text := s.Expiry(); text != "" && d.outbox.Shard.First() {
		d.warn("idle slot", text, d.provider.setting("idle_replication_slot_timeout", "0", false)...)
	}
}

// blockedByStandby reports whether the stream waits for a standby that is not connected.
func (d *database) blockedByStandby(ctx context.Context) bool {
	s, err := slot.ReadSettings(ctx, d.conn, d.cfg.Replication.Slot)
	return err == nil && s.Failover && s.Blocked() != ""
}

// checkFailover checks the slot's failover flag and the standbys that it waits for. The relay never changes
// the flag of an existing slot, because Patroni stops managing a slot that has it.
func (d *database) checkFailover(s slot.Settings) {
	const check = "failover"
	name := d.cfg.Replication.Slot
	wanted := d.cfg.Replication.Failover
	enabled := s.Failover || !d.status.Slot && wanted
	alter := d.alterFailover(wanted)
	switch {
	case enabled && s.Blocked() != "":
		d.fail(check, s.Blocked(), do(slot.UnavailableAdvice))
	case wanted && !enabled:
		d.warn(check, fmt.Sprintf("%q is not a failover slot, so PostgreSQL does not synchronize it to standbys", name),
			alter, do("or set REPLICATION_FAILOVER=false if Patroni manages the slot or there is no standby"))
	case enabled && !wanted:
		d.warn(check, fmt.Sprintf("%q is a failover slot: REPLICATION_FAILOVER=false applies only to a new slot", name), alter)
	case !enabled:
		d.skip(check, "REPLICATION_FAILOVER=false")
	case len(s.Standbys) == 0:
		d.ok(check, "standbys can synchronize %q; synchronized_standby_slots is not set, so the relay can get ahead of them", name)
	default:
		d.ok(check, "standbys can synchronize %q; the stream waits for %s", name, strings.Join(s.Standbys, ", "))
	}
}

// alterFailover returns the step that changes the failover flag of the existing slot.
func (d *database) alterFailover(enabled bool) Step {
	alter := sql("ALTER_REPLICATION_SLOT %s (FAILOVER %t)", postgres.Ident(d.cfg.Replication.Slot), enabled)
	return do("stop the relay, and run in psql with replication=database in its connection string: %s", alter.Text)
}
