package slot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/size"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// Manager inspects, validates and creates the slot and the publication of one outbox.
type Manager struct {
	Outbox         *table.Outbox
	Names          *Names
	MaxRetainedWAL size.Bytes   // 0 is unlimited
	Failover       bool         // create failover slots on PostgreSQL 17 and later
	Log            *slog.Logger // required for creating a slot or publication

	// Shows returns what the table shows. If it is nil, only the settings count.
	Shows func() state.Shows

	// OnClock, if set, receives the server's time with the local times before and after reading it.
	OnClock func(before, server, after time.Time)
}

// Owner identifies the outbox for Apply.
func (m *Manager) Owner() Owner {
	return Owner{Table: m.Outbox.Table, Publication: m.Names.Publication()}
}

// CheckSlot returns an error if the relay cannot stream from the existing slot. It advises replacing
// the slot only if it belongs to this outbox.
func (m *Manager) CheckSlot(ctx context.Context, conn *pgx.Conn, status Status, database string) error {
	var owner string
	switch {
	case status.Plugin == "":
		owner = "another application: it is a physical slot"
	case status.Plugin != "pgoutput":
		owner = fmt.Sprintf("another application: its plugin is %q, not pgoutput", status.Plugin)
	case status.slotDatabase != database:
		owner = fmt.Sprintf("database %q, not to %q", status.slotDatabase, database)
	default:
		return cmp.Or(m.checkOwner(ctx, conn, status), m.checkUsable(status))
	}

	return &postgres.FatalError{Reason: fmt.Sprintf("slot %q belongs to %s", m.Names.Slot(), owner), Remedy: "set REPLICATION_SLOT to another name"}
}

// checkOwner returns an error if the slot belongs to another outbox. If two relays shared a slot,
// each would confirm, and so discard, WAL with the other's events.
func (m *Manager) checkOwner(ctx context.Context, conn *pgx.Conn, status Status) error {
	if len(status.otherOutboxes) > 0 {
		return m.CheckPublication(ctx, conn, status, table.Info{TableOID: status.TableOID})
	}

	err := m.Owner().Verify(ctx, conn, m.Names.Slot())
	if other, foreign := errors.AsType[*ForeignError](err); foreign {
		return &postgres.ModeError{
			Cause:  postgres.CauseSlotTaken,
			Reason: other.Error(),
			Remedy: fmt.Sprintf("set REPLICATION_SLOT=%s for %s", m.UnusedName(ctx, conn), m.Outbox.Table),
		}
	}

	return err
}

// checkUsable returns a ModeError for a slot that must be replaced.
func (m *Manager) checkUsable(status Status) error {
	advice := m.ReplaceAdvice()
	switch {
	case status.Lost():
		reason := cmp.Or(status.invalidation, "it exceeded max_slot_wal_keep_size")

		return &postgres.ModeError{
			Cause:  postgres.CauseSlotLost,
			Reason: fmt.Sprintf("slot %q is lost: %s", m.Names.Slot(), reason),
			Remedy: advice,
		}
	case status.TwoPhase:
		// Since PostgreSQL 15 such a slot sends prepared transactions regardless of the client's
		// options.
		return &postgres.ModeError{
			Cause: postgres.CauseSlotLost,
			Reason: fmt.Sprintf("slot %q was created with two_phase: PostgreSQL would send the rows of prepared transactions before they are committed",
				m.Names.Slot()),
			Remedy: "set REPLICATION_SLOT to another name; or, if no other consumer needs the slot and it holds no event whose row is deleted, " + advice,
		}
	}
	return nil
}

// ReplaceAdvice tells the operator how to replace an unusable slot.
func (m *Manager) ReplaceAdvice() string {
	drop := "drop the slot:" + postgres.ShowSQL("%s", DropSQL(m.Names.Slot()))
	if m.shows() == state.ShowsNothing {
		return drop + "and publish the events that it held with " + m.Outbox.Command("slot recover")
	}
	if m.shows() == state.ShowsUnknown {
		return drop + "and start walrelay again (" + m.SkipCost() + ")"
	}

	return drop + "and start walrelay again: it publishes the pending rows from the table and creates a new slot; " +
		"without table walrelay_state, first publish or mark the rows that this counts:" + postgres.ShowSQL("%s", m.Outbox.CountPendingSQL())
}

// A slot is over its limit if less than 1/keepShare of max_slot_wal_keep_size remains, so that the
// relay acts before PostgreSQL invalidates it.
const keepShare = 10

// OverLimit describes why the slot retains too much WAL, or returns "" if it does not.
func (m *Manager) OverLimit(status Status) string {
	retained := Lag(status.Current, status.Restart)
	switch {
	case !status.Slot || status.Restart == 0:
		return ""
	case m.MaxRetainedWAL > 0 && retained > uint64(m.MaxRetainedWAL):
		return fmt.Sprintf("slot %q retains %v of WAL, more than REPLICATION_MAX_RETAINED_WAL=%v", m.Names.Slot(), size.Bytes(retained>>20<<20), m.MaxRetainedWAL)
	case status.SafeWALSize >= 0 && status.keepSize > 0 && status.SafeWALSize < status.keepSize/keepShare:
		return fmt.Sprintf("slot %q is about to be lost: %v of max_slot_wal_keep_size=%v are left",
			m.Names.Slot(), size.Bytes(status.SafeWALSize>>20<<20), size.Bytes(status.keepSize))
	}
	return ""
}

// CaughtUp reports whether the slot retains mostly WAL that the relay has already confirmed.
// PostgreSQL keeps such WAL from the start of the oldest open write transaction in the cluster, and
// for some seconds after its end. Dropping the slot would lose events of a healthy stream, and no new
// slot could be created until that transaction ends.
func (m *Manager) CaughtUp(status Status) bool {
	unconfirmed := Lag(status.Current, status.ConfirmedFlush)
	return unconfirmed < Lag(status.ConfirmedFlush, status.Restart) && (m.MaxRetainedWAL == 0 || unconfirmed <= uint64(m.MaxRetainedWAL))
}

// ExplainRetention describes what retains the WAL of a slot that has caught up, and the fix.
func ExplainRetention(ctx context.Context, conn *pgx.Conn) (cause, remedy string) {
	const limit = "; the relay keeps the slot, and PostgreSQL invalidates it at max_slot_wal_keep_size"
	open, err := Writers(ctx, conn)
	if err != nil || len(open) == 0 {
		return "the relay has caught up, and found no long-running write transaction",
			"if the WAL is not released within a minute, see pg_stat_activity, column backend_xid, and pg_prepared_xacts" + limit
	}

	// No statement is offered: the transaction that retained the WAL may have ended a moment ago.
	return fmt.Sprintf("the relay has caught up, but PostgreSQL retains WAL for open write transactions; the oldest is %s", open[0]),
		"if that transaction is long-running, have its owner commit it or roll it back" + limit
}

// DropSQL returns the statement with which an operator drops a slot.
func DropSQL(name string) string {
	return "SELECT pg_catalog.pg_drop_replication_slot(" + postgres.Literal(name) + ")"
}
