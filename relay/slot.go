package relay

import (
	"context"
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

// diskGuard keeps the slot from retaining too much WAL while no stream session does: while the relay
// polls, and between two sessions, which can last as long as a Kafka outage.
type diskGuard struct {
	*sources
	betweenSessions bool

	next   time.Time
	noSlot bool // the last check left no slot to guard
	warned bool
}

// until runs the guard until done returns true. It returns false if ctx is cancelled first.
func (g *diskGuard) until(ctx context.Context, done func() bool) bool {
	for {
		if g.due() {
			g.check(ctx)
		}
		if done() {
			return true
		}
		if postgres.Sleep(ctx, awaitInterval) != nil {
			return false
		}
	}
}

// run runs the guard until ctx is cancelled.
func (g *diskGuard) run(ctx context.Context) error {
	g.until(ctx, func() bool { return false })
	return nil
}

func (g *diskGuard) due() bool {
	switch {
	case g.wal == nil, g.mode != Auto && !g.wal.WALOnly(), g.stateless.Load(), time.Now().Before(g.next):
		return false
	case g.betweenSessions:
		return !g.wal.Stateless()
	}
	return !g.noSlot && (g.isLeader() || g.paused.Load() != nil)
}

func (g *diskGuard) check(ctx context.Context) {
	remains, err := true, error(nil)
	if g.betweenSessions && g.guarantee.Transactional() { // exactly-once holds no advisory lock between sessions
		err = g.wal.GuardIfNoLeader(ctx)
	} else {
		remains, err = g.wal.Guard(ctx)
	}
	g.noSlot, g.next = !remains, time.Now().Add(guardInterval)
	if g.wal.WALOnly() {
		g.next = time.Now().Add(walOnlyGuardInterval)
	}
	if err != nil && ctx.Err() == nil && !g.warned {
		g.warned = true
		g.log.Warn("the disk guard cannot check, drop or recreate the slot", "slot", g.wal.Slot(), "error", err)
	}
}
