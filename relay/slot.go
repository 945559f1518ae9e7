package relay

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/slot"
)

// Intervals between two checks of the slot while the relay does not stream.
const (
	guardInterval        = 5 * time.Second
	walOnlyGuardInterval = time.Second // if the application deletes its rows, a missing slot loses events
)

// warnOfSlot logs once that the slot of this outbox retains WAL which the relay will not read.
func (m *sources) warnOfSlot(ctx context.Context, conn *pgx.Conn) error {
	if m.warnedSlot {
		return nil
	}
	name := m.slots.Names.Slot()
	w, err := m.slots.Status(ctx, conn)
	owned := false
	if err == nil && w.Slot {
		owned, err = slot.Owned(ctx, conn, &m.outbox)
	}
	if postgres.IsRefused(conn, err) {
		m.log.Warn("cannot check whether a replication slot retains WAL", "slot", name, "error", err)
		return nil
	}
	if !owned {
		return err
	}
	m.warnedSlot = true
	m.log.Warn("a replication slot retains WAL while the relay polls", "slot", name,
		"remedy", "if no relay will stream from it again: "+slot.DropSQL(name))
	return nil
}

// diskGuard periodically calls replication.Source.Guard, which keeps the slot from retaining too
// much WAL while no stream reads it.
type diskGuard struct {
	next   time.Time
	noSlot bool
	warned bool
}

// check enforces the slot's WAL limit during a polling session, if a check is due.
func (g *diskGuard) check(ctx context.Context, m *sources) {
	if g.noSlot || !g.due(m) || !m.isLeader() && m.paused.Load() == nil {
		return
	}
	remains, err := m.wal.Guard(ctx)
	g.noSlot = !remains
	g.checked(ctx, m, err)
}

func (g *diskGuard) due(m *sources) bool {
	return (m.mode == Auto || m.wal.WALOnly()) && !m.stateless.Load() && !time.Now().Before(g.next)
}

func (g *diskGuard) checked(ctx context.Context, m *sources, err error) {
	g.next = time.Now().Add(guardInterval)
	if m.wal.WALOnly() {
		g.next = time.Now().Add(walOnlyGuardInterval)
	}
	if err != nil && ctx.Err() == nil && !g.warned {
		g.warned = true
		m.log.Warn("the disk guard cannot check, drop or recreate the slot", "slot", m.wal.Slot(), "error", err)
	}
}

// guardBetweenSessions enforces the slot's WAL limit until stop is called, because the wait between
// two sessions can last as long as a Kafka outage. locked is whether the relay holds the advisory
// lock meanwhile.
func (m *sources) guardBetweenSessions(ctx context.Context, locked *atomic.Bool) (stop func()) {
	if m.wal == nil || m.wal.Stateless() {
		return func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		var g diskGuard
		for postgres.Sleep(ctx, lockCheckInterval) == nil {
			switch {
			case !g.due(m):
			case m.guarantee.Transactional(): // exactly-once holds no advisory lock between sessions
				g.checked(ctx, m, m.wal.GuardIfNoLeader(ctx))
			case locked.Load():
				_, err := m.wal.Guard(ctx)
				g.checked(ctx, m, err)
			}
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}
