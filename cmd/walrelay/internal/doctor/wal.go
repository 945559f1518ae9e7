package doctor

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/slot"
)

// capacity holds the server's replication limits and their current use.
type capacity struct {
	slots, maxSlots     int
	senders, maxSenders int
	keep                string // max_slot_wal_keep_size
	standbys            string // synchronous_standby_names
	plugins             string // output_plugin_libraries; pgoutput if the server lacks or hides that setting
	slot, active        bool   // whether the relay's slot exists, and whether it is active
}

func readCapacity(ctx context.Context, conn *pgx.Conn, slot string) (r capacity, err error) {
	err = conn.QueryRow(ctx, `/* walrelay:room */
SELECT (SELECT count(*) FROM pg_replication_slots), current_setting('max_replication_slots')::int,
       (SELECT count(*) FROM pg_stat_replication), current_setting('max_wal_senders')::int,
       current_setting('max_slot_wal_keep_size'), current_setting('synchronous_standby_names'),
       coalesce((SELECT setting FROM pg_settings WHERE name = 'output_plugin_libraries'), 'pgoutput'),
       EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1), EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1 AND active)`,
		slot).Scan(&r.slots, &r.maxSlots, &r.senders, &r.maxSenders, &r.keep, &r.standbys, &r.plugins, &r.slot, &r.active)
	return r, err
}

// checkDecoding checks the server-wide requirements of logical replication and reports whether they
// are met.
func (d *database) checkDecoding(ctx context.Context) bool {
	r, err := readCapacity(ctx, d.conn, d.cfg.Replication.Slot)
	if err != nil {
		d.fail("wal_level", err.Error())
		return false
	}

	ok := true
	if level := d.server.WALLevel; !postgres.SupportsLogicalDecoding(d.server.Version, level) {
		d.noWAL("wal_level", fmt.Sprintf("is %s, but must be logical", level), d.provider.decoding()...)
		ok = false
	} else {
		d.ok("wal_level", "is %s", level)
	}

	if !strings.Contains(r.plugins, "pgoutput") {
		d.noWAL("plugin", "output_plugin_libraries does not allow pgoutput", do("add pgoutput to output_plugin_libraries, and reload the configuration"))
		ok = false
	}

	if !r.slot && r.slots >= r.maxSlots {
		d.noWAL("slots", fmt.Sprintf("all %d replication slots are in use, and the relay needs one", r.maxSlots),
			d.provider.setting("max_replication_slots", fmt.Sprint(r.maxSlots+10), true)...)
		ok = false
	} else {
		d.ok("slots", "%d of %d in use", r.slots, r.maxSlots)
	}

	if onceValue(d.checker, fmt.Sprint("replication ", r.active), func() bool { return d.checkReplication(ctx, r) }) {
		d.checkDiskGuard(ctx)
	} else {
		ok = false
	}

	if ok && d.alone {
		d.checkSpare(budget{check: "slots", name: slotsSetting, limit: r.maxSlots, used: r.slots, needed: oneIf(!r.slot)}, d.provider)
		d.checkSpare(budget{check: "walsenders", name: sendersSetting, limit: r.maxSenders, used: r.senders, needed: oneIf(!r.active)}, d.provider)
	}

	d.checkWALLimit(r)
	if err := slot.CheckStandbys(slot.Status{Standbys: r.standbys}); err != nil {
		d.noWALWith("standbys", err)
		ok = false
	} else {
		d.ok("standbys", "the relay would not become a synchronous standby")
	}

	return ok
}

// checkReplication opens a replication connection, the only way to test the role, pg_hba.conf and
// any proxy together.
func (d *database) checkReplication(ctx context.Context, r capacity) bool {
	const check = "replication"
	if r.active {
		if err := postgres.CheckNotPgpool(ctx, d.conn.PgConn()); err != nil {
			d.noWALWith(check, err)
			return false
		}
		d.ok(check, "the slot is active; %d of %d walsenders in use", r.senders, r.maxSenders)
		return true
	}

	conn, err := postgres.ConnectReplication(ctx, d.outbox.Database, 15*time.Second, slog.New(slog.DiscardHandler))
	if err == nil {
		defer conn.Close(context.WithoutCancel(ctx))
		// A proxy may have silently ignored the replication parameter.
		_, err = conn.Exec(ctx, "IDENTIFY_SYSTEM").ReadAll()
	}

	switch {
	case err == nil:
		d.ok(check, "role %q can replicate; %d of %d walsenders in use", d.outbox.Database.User, r.senders, r.maxSenders)
		return true
	case postgres.HasCode(err, pgerrcode.InsufficientPrivilege):
		d.noWAL(check, fmt.Sprintf("role %q lacks the REPLICATION attribute", d.outbox.Database.User), d.provider.replication(d.outbox.Database.User)...)
	case postgres.HasCode(err, pgerrcode.TooManyConnections) && r.maxSenders > 0:
		d.noWAL(check, fmt.Sprintf("all %d walsenders are in use, and the relay needs one", r.maxSenders),
			d.provider.setting("max_wal_senders", fmt.Sprint(r.maxSenders+10), true)...)
	case postgres.HasCode(err, pgerrcode.TooManyConnections):
		d.noWAL(check, "max_wal_senders is 0, which disables replication", d.provider.setting("max_wal_senders", "10", true)...)
	case postgres.HasCode(err, pgerrcode.SyntaxError):
		d.noWAL(check, "replication commands are rejected, probably because of a connection pooler or proxy", do("point DATABASE_URL directly at PostgreSQL"))
	default:
		d.noWALWith(check, err)
	}

	return false
}

// checkWALLimit warns if the slot could fill the server's disk while no relay is running.
func (d *database) checkWALLimit(r capacity) {
	const (
		check = "wal limit"
		name  = "max_slot_wal_keep_size"
	)
	switch {
	case r.keep != "-1":
		d.ok(check, "%s is %s", name, r.keep)
	case d.provider == azure:
		d.ok(check, "%s cannot be set on Azure, which drops inactive slots when the disk is nearly full", name)
	default:
		limit := "12GB"
		if d.provider == rds || d.provider == aurora {
			limit = "12288" // a parameter group takes megabytes, without a unit
		}
		d.warn(check, name+" is not set: if no relay is running, the slot retains WAL until the server's disk is full", d.provider.setting(name, limit, false)...)
		d.todo(check, name+" is not set, so nothing limits the slot's WAL while no relay runs", do("set it to what the disk can spare"))
	}
}
