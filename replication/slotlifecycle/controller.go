package slotlifecycle

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/internal/size"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/postgres/tablecheck"
)

// Options configure a Controller.
type Options struct {
	Deps         *delivery.Deps
	Leadership   *delivery.Leadership
	Latest       *delivery.LatestAdmission
	Names        *slot.Names // the same as Deps.Outbox.Names
	ExistingRows ExistingRows
	Registry     prometheus.Registerer
	TableRemoved func() bool // may be nil

	MaxRetainedWAL size.Bytes // 0 is unlimited
	Failover       bool       // create failover slots
	MayPoll        bool       // the relay can poll, so it may drop a slot that retains too much WAL
}

// ExistingRows is the policy for rows that the slot lacks. It is called under the advisory lock.
type ExistingRows interface {
	// ApplyExisting applies RELAY_EXISTING_ROWS at the first start.
	ApplyExisting(context.Context, *pgx.Conn, table.Info) error
	// Unknown decides whether to publish or skip existing rows with RELAY_AFTER_PUBLISH=keep, which
	// does not record whether they are published. hadLeader is false at the first start.
	Unknown(ctx context.Context, conn *pgx.Conn, info table.Info, hadLeader bool) (publish, skip bool, err error)
}

// Controller owns the slot and the publication of one outbox. Its methods that change either require the
// relay to be the leader, unless they take the advisory lock themselves.
type Controller struct {
	outbox       *table.Outbox
	deps         *delivery.Deps
	latest       *delivery.LatestAdmission // for what also runs outside sessions
	tableRemoved func() bool
	log          *slog.Logger
	slots        *slot.Manager
	existingRows ExistingRows
	mayPoll      bool
	gaps         *prometheus.CounterVec

	clock      postgres.Clock
	polled     Polled
	deletedAt  atomic.Int64  // Unix time when the application last deleted an unpublished row, or 0
	settledLSN atomic.Uint64 // the stream has settled all rows before it; for the disk guard
	lastGap    atomic.Pointer[state.Gap]
	lastStatus atomic.Pointer[slot.Status]

	failedSearches atomic.Int32 // calls of searchSlot that have failed since the stream last advanced
	awaitsSkip     atomic.Bool  // a search has ended at WAL that the stream can skip, and the slot is still over its limit

	warnedUnlimited atomic.Bool
	warnedOverLimit atomic.Bool
	warnedRetention atomic.Bool
	warnedUnlogged  atomic.Pointer[[]string] // partitions at the last check
	warnedStateless bool                     // used only by Start

	// State that outlives a session. It needs no lock, because one session runs at a time.
	setup       slotSetup
	last        lastStream
	crashes     crashes
	undecodable *Undecodable // WAL for the next session to skip
}

// slotSetup is the progress of creating the slot and the publication, which can span sessions.
type slotSetup struct {
	skipExisting bool          // do not publish rows that predate the slot that is about to be created
	creatingAt   pglogrepl.LSN // if not 0, a slot from this LSN on may be a new one that was not checked for existing rows; only with walrelay_state
	prepared     pglogrepl.LSN // the slot's confirmed LSN after Prepare, or 0
	publishedAt  pglogrepl.LSN // an LSN from which the publication is known to include the table
}

// created forgets what applies only until a slot exists.
func (s *slotSetup) created() {
	s.skipExisting = false
	s.creatingAt = 0
}

// mayHaveCreated reports whether the slot can be that of an interrupted creation. A restore or failover can bring back an older one.
func (s *slotSetup) mayHaveCreated(status slot.Status) bool {
	return status.Slot && s.creatingAt != 0 && (status.ConfirmedFlush >= s.creatingAt || status.ConfirmedFlush == 0) // see slot.Status.Unfinished
}

// lastStream is what the last session that streamed knew about the slot when it ended.
type lastStream struct {
	streamed bool             // the table has not been polled since, so a missing slot is an error
	settled  pglogrepl.LSN    // all rows before it are settled
	record   state.SlotRecord // used if walrelay_state is unavailable
}

// New returns a Controller and registers its metrics. It opens no connection.
func New(o Options) *Controller {
	ctl := &Controller{
		outbox: o.Deps.Outbox, deps: o.Deps, latest: o.Latest, log: o.Deps.Log,
		tableRemoved: o.TableRemoved, existingRows: o.ExistingRows, mayPoll: o.MayPoll, gaps: newGapCounter(o.Registry),
	}
	ctl.slots = &slot.Manager{
		Outbox: ctl.outbox, Names: o.Names, MaxRetainedWAL: o.MaxRetainedWAL, Failover: o.Failover, Log: ctl.log,
		Shows: ctl.shows, OnClock: func(before, server, after time.Time) { ctl.clock.Observe(ctl.log, before, server, after) },
	}

	ctl.polled = Polled{deps: o.Deps, leadership: o.Leadership}
	ctl.lastStatus.Store(new(slot.Status))
	return ctl
}

// StreamName identifies the stream that stored progress belongs to.
func (ctl *Controller) StreamName() string {
	return ctl.slots.Names.Stream() + state.StreamSuffix(ctl.outbox)
}

// Clock returns PostgreSQL's clock, which every check of the slot reads.
func (ctl *Controller) Clock() *postgres.Clock { return &ctl.clock }

// Polled returns the record of the polled rows that the slot will replay.
func (ctl *Controller) Polled() *Polled { return &ctl.polled }

// LastStatus returns the slot status that a streaming session read last. over is why the slot retains
// too much WAL, or empty.
func (ctl *Controller) LastStatus() (status slot.Status, over string) {
	status = *ctl.lastStatus.Load()
	return status, ctl.slots.OverLimit(status)
}

// Streamed reports whether this process has streamed since the last call of ForgetStream.
func (ctl *Controller) Streamed() bool { return ctl.last.streamed }

// ForgetStream makes the next session accept a missing slot, as that of a new process would.
func (ctl *Controller) ForgetStream() { ctl.last.streamed = false }

func (ctl *Controller) shows() state.Shows {
	return state.TableShows(ctl.outbox.AfterPublish, ctl.latest.LeavingKeep(), ctl.deletedAt.Load() != 0)
}

// settles reports whether the table shows which of its rows are published, even if the slot is lost.
func (ctl *Controller) settles() bool { return ctl.shows() != state.ShowsNothing }

// AwaitWriters waits until the write transactions that are running have ended, and fails if that takes long.
func (ctl *Controller) AwaitWriters(ctx context.Context, conn *pgx.Conn) error {
	return ctl.slots.AwaitWriters(ctx, conn)
}

// SkipCost describes what skipping the slot's WAL does to the unpublished events.
func (ctl *Controller) SkipCost() string { return ctl.slots.SkipCost() }

// Inspect describes the table and verifies that the server can stream it.
func (ctl *Controller) Inspect(ctx context.Context, conn *pgx.Conn) (table.Info, error) {
	info, err := tablecheck.Inspect(ctx, conn, ctl.outbox)
	if err != nil {
		return info, err
	}

	if err := cmp.Or(ctl.outbox.CheckStreamable(info), ctl.outbox.CheckRowFilters(info)); err != nil {
		return info, err
	}

	if !postgres.SupportsLogicalDecoding(info.Version, info.WALLevel) {
		return info, &postgres.ModeError{
			Cause:  postgres.CauseWALLevel,
			Reason: fmt.Sprintf("wal_level is %s", info.WALLevel),
			Remedy: postgres.WALLevelAdvice,
		}
	}

	return info, nil
}

// withSlot calls f with a new connection and the current state of the slot.
func (ctl *Controller) withSlot(ctx context.Context, f func(*pgx.Conn, table.Info, slot.Status) error) error {
	return ctl.outbox.WithConn(ctx, func(sql *pgx.Conn, info table.Info) error {
		status, err := ctl.slots.Status(ctx, sql)
		if err != nil {
			return err
		}
		return f(sql, info, status)
	})
}

// StorePolled implements batch.PolledRows.
func (ctl *Controller) StorePolled(ctx context.Context, conn *pgx.Conn, rows []checkpoint.Pending) error {
	return ctl.polled.store(ctx, conn, rows)
}

// PolledRowDeleted implements batch.PolledRows.
func (ctl *Controller) PolledRowDeleted() { ctl.ObserveDeletes(true) }
