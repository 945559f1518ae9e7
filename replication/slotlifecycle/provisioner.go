package slotlifecycle

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

const (
	// senderTimeout is the wal_sender_timeout of a connection that only creates the slot. PostgreSQL
	// suspends that timeout during the creation.
	senderTimeout = 15 * time.Second

	walsenderGrace = 5 * time.Second // for our own walsender to notice that its client has gone

	reasonUnchecked = "it was just created and may lack rows that are already in the table"
)

// provisioner creates and drops the slot, and remembers the progress of a creation, which can span sessions.
type provisioner struct {
	slots   *slot.Manager
	log     *slog.Logger
	polled  *Polled
	crashes *Crashes

	// These need no lock, because sessions, the handover and the disk guard change the slot one at a time.
	skipExisting bool          // do not publish rows that predate the slot that is about to be created
	creatingAt   pglogrepl.LSN // if not 0, a slot from this LSN on may be a new one that was not checked for existing rows; only with walrelay_state
	prepared     pglogrepl.LSN // the slot's confirmed LSN after Controller.Prepare, or 0
}

// connect opens a connection for create, outside a streaming session.
func (p *provisioner) connect(ctx context.Context) (*pgconn.PgConn, error) {
	return postgres.ConnectReplication(ctx, p.slots.Outbox.Database, senderTimeout, p.log)
}

// create is the only function that creates the slot. The publication must exist, because a slot
// cannot decode WAL that predates its publication. If check is set, repl must be in a new transaction,
// and check runs in the slot's initial snapshot.
func (p *provisioner) create(ctx context.Context, sql *pgx.Conn, repl *pgconn.PgConn, info table.Info, check func(context.Context) error) error {
	snapshot := "NOEXPORT_SNAPSHOT"
	option := "nothing"
	if check != nil {
		snapshot = "USE_SNAPSHOT"
		option = "use"
	}

	if err := p.slots.Create(ctx, sql, repl, info, snapshot, option); err != nil {
		return err
	}

	if check != nil {
		if err := check(ctx); err != nil {
			return err
		}
	}

	p.log.Info("slot created", "slot", p.slots.Names.Slot())
	return nil
}

// created forgets what applies only until a slot exists.
func (p *provisioner) created() {
	p.skipExisting = false
	p.creatingAt = 0
}

// mayHaveCreated reports whether the slot can be that of an interrupted creation. A restore or failover can bring back an older one.
func (p *provisioner) mayHaveCreated(status slot.Status) bool {
	return status.Slot && p.creatingAt != 0 && (status.ConfirmedFlush >= p.creatingAt || status.ConfirmedFlush == 0) // see slot.Status.Unfinished
}

// recreate replaces a dropped or invalidated slot. The caller must have stored an open WAL gap in
// walrelay_state, so that no session assumes that the new slot has all pending rows.
func (p *provisioner) recreate(ctx context.Context, sql *pgx.Conn, repl *pgconn.PgConn, info table.Info, status slot.Status) error {
	p.log.Warn("the slot is gone or invalidated, and the table cannot replace the WAL: creating a new slot at once", "slot", p.slots.Names.Slot())
	if err := p.dropLost(ctx, sql); err != nil {
		return err
	}
	if err := p.slots.EnsurePublication(ctx, sql, status, info); err != nil {
		return err
	}

	p.polled.start(status.Current)
	return p.create(ctx, sql, repl, info, nil)
}

// recordFirstSlot stores the position of a slot that has never streamed. It already collects events,
// so losing it before the first stream is a WAL gap too.
func (p *provisioner) recordFirstSlot(ctx context.Context, sql *pgx.Conn, info table.Info, r state.SlotRecord) error {
	status, err := p.slots.Status(ctx, sql)
	if err != nil {
		return err
	}
	if !status.Slot {
		return nil
	}

	r.Slot = p.slots.Names.Slot()
	r.Confirmed = status.ConfirmedFlush

	_, err = state.SlotOf(p.slots.Outbox).Write(ctx, sql, info, r)
	return ignoreLocked(err) // the first stream stores it
}

func (p *provisioner) drop(ctx context.Context, sql *pgx.Conn, reason string) error {
	return p.applyDrop(ctx, sql, slot.Change{Reason: reason})
}

// dropLost drops an invalidated slot, but not its replacement, which may hold the only copy of new events.
func (p *provisioner) dropLost(ctx context.Context, sql *pgx.Conn) error {
	err := p.applyDrop(ctx, sql, slot.Change{Reason: "PostgreSQL has invalidated it", IfLost: true})
	if errors.Is(err, slot.ErrReplaced) {
		return &delivery.RestartError{Reason: delivery.ReasonGap, Text: err.Error()}
	}
	return err
}

// dropUnchecked drops a new slot that the next leader would assume to have every pending row.
//
// It uses only the connection that holds the advisory lock. If that is lost, a successor may already stream from the slot,
// which therefore stays, as after a kill. The next session of this process drops it if walrelay_state shows no successor.
func (p *provisioner) dropUnchecked(ctx context.Context, repl *pgconn.PgConn) error {
	err := p.slots.UndoCreate(ctx, repl, reasonUnchecked)
	if err == nil {
		p.forgetSlot()
	}
	return err
}

func (p *provisioner) applyDrop(ctx context.Context, sql *pgx.Conn, c slot.Change) error {
	c.Slot = p.slots.Names.Slot()
	c.Owner = p.slots.Owner()
	c.Grace = walsenderGrace

	err := slot.Apply(ctx, sql, p.log, c)
	if err == nil {
		p.forgetSlot()
	}
	return err
}

func (p *provisioner) forgetSlot() {
	p.prepared = 0
	p.creatingAt = 0
	p.polled.stop()
	p.crashes.failedSearches.Store(0)
}
