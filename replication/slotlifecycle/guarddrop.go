package slotlifecycle

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

const (
	lockTimeout = 10 * time.Second // for the previous session to release the advisory lock
	lockPoll    = 100 * time.Millisecond
)

// Abandon switches the table to polling, drops the slot and reports the gap, if the disk guard still demands
// that. It does not wait for Kafka, because the server's disk is at risk. It does nothing if another relay
// has become leader.
func (g *DiskGuard) Abandon(ctx context.Context) error {
	return withSlot(ctx, g.slots, func(sql *pgx.Conn, info table.Info, status slot.Status) error {
		for deadline := time.Now().Add(lockTimeout); ; {
			won, err := leader.New(sql.PgConn(), info.TableOID, g.deps.Outbox.Shard).TryAcquire(ctx)
			if won {
				break
			}
			if err != nil {
				return err
			}
			if time.Now().After(deadline) {
				return nil
			}

			if err := timing.Sleep(ctx, lockPoll); err != nil {
				return err
			}
		}

		if drop, err := g.confirmDrop(ctx, sql, info, status); !drop {
			return err
		}
		if err := state.PhaseOf(g.deps.Outbox).Write(ctx, sql.PgConn(), info, state.State{Phase: state.Polling}); err != nil {
			return err
		}
		return g.dropAndReport(ctx, sql, info, status)
	})
}

// enforce drops the slot if it retains too much WAL and the relay can poll instead. It recreates a
// lost slot if the WAL is the only copy of the events. It is for a leader that polls or waits for
// Kafka, and reports whether a slot remains to be checked.
func (g *DiskGuard) enforce(ctx context.Context) (remains bool, err error) {
	err = withSlot(ctx, g.slots, func(sql *pgx.Conn, info table.Info, status slot.Status) (err error) {
		status, err = g.dropIfReplaceable(ctx, sql, info, status)
		if err != nil {
			return err
		}

		_ = g.checkLimit(status) // only for its warning: there is no session to end
		remains = status.Usable(info)
		if g.decide(status).recreate {
			remains, err = g.recreateOutsideSession(ctx, sql, status)
		}
		return cmp.Or(ignoreForeign(err), g.deletes.store(ctx, sql, info))
	})
	if _, cannotStream := errors.AsType[*postgres.ModeError](err); cannotStream {
		return false, nil // Prepare or the next session reports the reason
	}
	return remains || err != nil, err
}

// enforceIfNoLeader is enforce for a relay without the advisory lock. It takes the lock only while it
// changes the slot, and does nothing if another relay holds it.
func (g *DiskGuard) enforceIfNoLeader(ctx context.Context) error {
	return withSlot(ctx, g.slots, func(sql *pgx.Conn, info table.Info, status slot.Status) error {
		if decision := g.decide(status); !decision.drop && !decision.recreate {
			return g.checkLimit(status)
		}

		return g.ifNoLeader(ctx, sql, info, func(ctx context.Context) error {
			_, err := g.enforce(ctx)
			return err
		})
	})
}

// ifNoLeader runs f with the advisory lock on sql, unless another relay holds that.
func (g *DiskGuard) ifNoLeader(ctx context.Context, sql *pgx.Conn, info table.Info, f func(context.Context) error) error {
	lock := leader.New(sql.PgConn(), info.TableOID, g.deps.Outbox.Shard)
	if acquired, err := lock.TryAcquire(ctx); !acquired {
		return err
	}
	return g.deps.Lease.Hold(ctx, lock, leader.PingInterval, f)
}

func (g *DiskGuard) recreateOutsideSession(ctx context.Context, sql *pgx.Conn, status slot.Status) (created bool, err error) {
	info, err := inspect(ctx, sql, g.deps.Outbox)
	if err != nil {
		return false, err
	}

	_, gap, err := g.detector.detect(ctx, sql, info, status, state.Polling)
	if err != nil {
		return false, err
	}
	if !gap.Open {
		return false, nil // a missing slot without a gap never existed, so create none
	}

	repl, err := g.provisioner.connect(ctx)
	if err != nil {
		return false, err
	}
	defer postgres.Close(repl)

	err = g.provisioner.recreate(ctx, sql, repl, info, status)
	return err == nil, err
}

// ReplaceLostSlot is for a relay that may not publish. If the WAL is the only copy of the events, and the slot is gone or invalidated,
// it records the gap and creates a new one. It takes the advisory lock only for that, and does nothing if another relay holds it.
func (g *DiskGuard) ReplaceLostSlot(ctx context.Context) error {
	return withSlot(ctx, g.slots, func(sql *pgx.Conn, info table.Info, status slot.Status) error {
		if status.Slot && !status.Lost() {
			return nil
		}
		if err := g.deletes.load(ctx, sql); err != nil {
			return err
		}
		if !g.decide(status).recreate {
			return nil
		}

		return g.ifNoLeader(ctx, sql, info, func(ctx context.Context) error {
			return withSlot(ctx, g.slots, func(sql *pgx.Conn, _ table.Info, status slot.Status) (err error) {
				if g.decide(status).recreate { // another relay may have been faster
					_, err = g.recreateOutsideSession(ctx, sql, status)
				}
				return err
			})
		})
	})
}

// dropIfReplaceable drops the slot if polling can replace it. It returns the new state of the slot.
func (g *DiskGuard) dropIfReplaceable(ctx context.Context, sql *pgx.Conn, info table.Info, status slot.Status) (slot.Status, error) {
	if drop, err := g.confirmDrop(ctx, sql, info, status); !drop {
		return status, err
	}
	if err := g.dropAndReport(ctx, sql, info, status); err != nil {
		return status, err
	}
	return g.slots.Status(ctx, sql)
}

// confirmDrop reports whether the slot is to be dropped, in view of the deletes that other relays have seen, and those in the slot.
func (g *DiskGuard) confirmDrop(ctx context.Context, sql *pgx.Conn, info table.Info, status slot.Status) (bool, error) {
	if drop := g.decide(status).drop; !drop || status.Lost() {
		return drop, nil
	}
	if err := g.deletes.load(ctx, sql); err != nil {
		return false, err
	}
	if drop := g.decide(status).drop; !drop || !status.Usable(info) {
		return drop, nil
	}

	if err := g.slots.Owner().Verify(ctx, sql, g.slots.Names.Slot()); err != nil {
		return false, ignoreForeign(err)
	}
	err := g.search.run(ctx, sql, info, status)
	return err == nil && g.decide(status).drop, err
}

// dropAndReport drops the slot, which requires confirmDrop, and reports the WAL that it still held as a gap.
func (g *DiskGuard) dropAndReport(ctx context.Context, sql *pgx.Conn, info table.Info, status slot.Status) error {
	switch { // gapDetector reports the gap of an unusable slot
	case status.Lost():
		return ignoreForeign(g.provisioner.dropLost(ctx, sql))
	case !status.Usable(info):
		return ignoreForeign(g.provisioner.drop(ctx, sql, "it uses two-phase decoding"))
	}

	if err := g.checkNoMessages(ctx, sql, info); err != nil {
		return err
	}
	if err := g.provisioner.drop(ctx, sql, g.slots.OverLimit(status)); err != nil {
		return ignoreForeign(err)
	}

	// Start at the recorded LSN, in case someone had moved the slot since the last session. If that
	// is unreadable, the start is unknown.
	record, _, err := state.SlotOf(g.deps.Outbox).Read(ctx, sql)
	gap := state.Gap{Cause: state.CauseRetainedWAL, To: status.Current}
	if err == nil {
		gap.From = min(status.ConfirmedFlush, cmp.Or(record.Confirmed, status.ConfirmedFlush))
	}

	_, err = g.gaps.open(ctx, sql, info, gap)
	return err
}

// checkNoMessages keeps the disk guard of a relay with other settings from dropping a slot with messages.
func (g *DiskGuard) checkNoMessages(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	stored, err := state.MessagesOf(g.deps.Outbox).Read(ctx, conn, info)
	if err != nil {
		return err
	}
	return stored.Check(g.deps.Outbox, info)
}

func ignoreForeign(err error) error {
	if _, foreign := errors.AsType[*slot.ForeignError](err); foreign {
		return nil
	}
	return err
}
