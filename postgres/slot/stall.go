package slot

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/pgbugs"
)

// Stall is PostgreSQL's reason for not sending the WAL of a slot. It is zero if the server shows none.
type Stall struct {
	Text, Remedy string
	Lasting      bool // it does not end without an operator
}

// StallFinder examines one lagging slot repeatedly. Use a new one once the slot has caught up.
type StallFinder struct {
	last    *walsenderActivity
	spilled bool // the walsender was seen to use spill files
}

// walsenderActivity is what the statistics views show about the process that reads a slot. A role without
// pg_read_all_stats sees nothing in pg_stat_replication, but it sees its own processes in pg_stat_activity.
type walsenderActivity struct {
	visible        bool
	waitType, wait string // empty while it runs
	blocker        int32  // a process whose lock it waits for, or 0
	spillBytes     int64
}

// Find returns the reason why the named slot lags.
func (f *StallFinder) Find(ctx context.Context, conn *pgx.Conn, name string) (Stall, error) {
	settings, err := ReadSettings(ctx, conn, name)
	if err != nil {
		return Stall{}, err
	}

	var a walsenderActivity
	err = postgres.Query(ctx, conn, `/* walrelay:walsender */
SELECT a.state IS NOT NULL, coalesce(a.wait_event_type, ''), coalesce(a.wait_event, ''),
       coalesce(CASE a.wait_event_type WHEN 'Lock' THEN (pg_blocking_pids(a.pid))[1] END, 0), coalesce(r.spill_bytes, 0)
FROM (SELECT) one LEFT JOIN pg_replication_slots s ON s.slot_name = $1
LEFT JOIN pg_stat_activity a ON a.pid = s.active_pid LEFT JOIN pg_stat_replication_slots r ON r.slot_name = s.slot_name::text`,
		name).Scan(&a.visible, &a.waitType, &a.wait, &a.blocker, &a.spillBytes)
	if err != nil {
		return Stall{}, fmt.Errorf("read the activity of the walsender: %w", err)
	}

	return f.explain(settings, a, postgres.ServerVersion(conn.PgConn())), nil
}

const spilledAdvice = "wait, because a restart decodes it again; split large transactions, above all those that write many events or large values"

func (f *StallFinder) explain(settings Settings, a walsenderActivity, version int) Stall {
	f.spilled = f.spilled || strings.HasPrefix(a.wait, "ReorderBuffer") || f.last != nil && a.spillBytes > f.last.spillBytes
	f.last = &a

	switch idle := a.waitType == "Client" || a.waitType == "Activity"; {
	case settings.Failover && settings.Blocked() != "":
		return Stall{Text: settings.Blocked(), Remedy: UnavailableAdvice, Lasting: true}
	case a.wait == "WaitForStandbyConfirmation":
		return Stall{
			Text:   "PostgreSQL waits for a lagging standby of synchronized_standby_slots (" + strings.Join(settings.Standbys, ", ") + ")",
			Remedy: "let the standby catch up, or remove its slot from synchronized_standby_slots",
		}
	case a.waitType == "Lock":
		return Stall{
			Text:   fmt.Sprintf("PostgreSQL's walsender waits for a lock that pid %d holds", a.blocker),
			Remedy: "find that session, and end its transaction:" + postgres.ShowSQL("SELECT * FROM pg_stat_activity WHERE pid = %d", a.blocker),
		}
	case idle:
	case (f.spilled || a.visible) && pgbugs.InvalidationGrowth.Affects(version):
		remedy := "if the lag does not shrink, " + pgbugs.UpgradeAdvice(version) + ", and keep the slot"
		if f.spilled {
			remedy = "for a large transaction, " + spilledAdvice + "; " + remedy
		}
		return Stall{
			Text:   "PostgreSQL is still decoding the WAL, because of a large transaction or a bug of this release: " + pgbugs.InvalidationGrowth.What,
			Remedy: remedy,
		}
	case f.spilled:
		return Stall{
			Text:   "PostgreSQL is decoding a large transaction, which it has spilled to disk, and later events wait for it",
			Remedy: spilledAdvice,
		}
	case a.visible:
		return Stall{
			Text:   "PostgreSQL is still decoding the WAL: it has a large transaction, or grows faster than one process can read it",
			Remedy: "walrelay status --watch  # shows whether the lag shrinks",
		}
	}

	return Stall{}
}

// Headroom returns how much more WAL the slot may retain before OverLimit applies, or -1 if there is no limit.
func (m *Manager) Headroom(status Status) int64 {
	room := int64(-1)
	if m.MaxRetainedWAL > 0 {
		room = max(0, int64(m.MaxRetainedWAL)-int64(Lag(status.Current, status.Restart)))
	}

	if server := max(0, status.SafeWALSize-status.keepSize/keepShare); status.SafeWALSize >= 0 && status.keepSize > 0 && (room < 0 || server < room) {
		room = server
	}
	return room
}
