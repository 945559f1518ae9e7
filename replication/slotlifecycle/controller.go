package slotlifecycle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/internal/logonce"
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

// Controller connects the parts that own the slot and the publication of one outbox, and leads from one phase to the next.
// Methods that change either require the relay to be the leader, unless they take the advisory lock themselves.
type Controller struct {
	Guard     *DiskGuard
	Skipper   *Skipper
	Gaps      *Gaps
	Deletes   *Deletes
	Crashes   *Crashes
	LastKnown *LastKnown

	provisioner *provisioner
	publication *publication
	detector    *gapDetector
	polled      *Polled

	deps         *delivery.Deps
	slots        *slot.Manager
	existingRows ExistingRows
	mayPoll      bool
	clock        postgres.Clock
	logged       logonce.Messages
}

// New returns a Controller and registers its metrics. It opens no connection.
func New(o Options) *Controller {
	outbox := o.Deps.Outbox
	log := o.Deps.Log
	slots := &slot.Manager{Outbox: outbox, Names: o.Names, MaxRetainedWAL: o.MaxRetainedWAL, Failover: o.Failover, Log: log}

	// Each part uses only those above it.
	lastKnown := &LastKnown{slots: slots}
	crashes := new(Crashes)
	polled := &Polled{deps: o.Deps, leadership: o.Leadership}
	deletes := &Deletes{outbox: outbox, latest: o.Latest, lastKnown: lastKnown}
	gaps := &Gaps{outbox: outbox, log: log, latest: o.Latest, deletes: deletes, counter: newGapCounter(o.Registry)}
	skipper := &Skipper{slots: slots, deletes: deletes, gaps: gaps, mayPoll: o.MayPoll}
	publication := &publication{slots: slots, log: log, latest: o.Latest, gaps: gaps, tableRemoved: o.TableRemoved}
	detector := &gapDetector{slots: slots, gaps: gaps, publication: publication, deletes: deletes, lastKnown: lastKnown, polled: polled}
	provisioner := &provisioner{slots: slots, log: log, polled: polled, crashes: crashes}
	search := &slotSearch{slots: slots, outbox: outbox, log: log, deletes: deletes, crashes: crashes, lastKnown: lastKnown, polled: polled}
	guard := &DiskGuard{
		slots: slots, log: log, deps: o.Deps, latest: o.Latest, mayPoll: o.MayPoll,
		lastKnown: lastKnown, deletes: deletes, search: search, provisioner: provisioner, gaps: gaps, detector: detector,
	}

	ctl := &Controller{
		Guard: guard, Skipper: skipper, Gaps: gaps, Deletes: deletes, Crashes: crashes, LastKnown: lastKnown,
		provisioner: provisioner, publication: publication, detector: detector, polled: polled,
		deps: o.Deps, slots: slots, existingRows: o.ExistingRows, mayPoll: o.MayPoll,
	}
	slots.Shows = deletes.tableShows
	slots.OnClock = func(before, server, after time.Time) { ctl.clock.Observe(log, before, server, after) }
	return ctl
}

// StreamName identifies the stream that stored progress belongs to.
func (ctl *Controller) StreamName() string { return streamName(ctl.slots) }

// Clock returns PostgreSQL's clock, which every check of the slot reads.
func (ctl *Controller) Clock() *postgres.Clock { return &ctl.clock }

// Polled returns the record of the polled rows that the slot will replay.
func (ctl *Controller) Polled() *Polled { return ctl.polled }

// StorePolled implements batch.PolledRows.
func (ctl *Controller) StorePolled(ctx context.Context, conn *pgx.Conn, rows []checkpoint.Pending) error {
	return ctl.polled.store(ctx, conn, rows)
}

// PolledRowDeleted implements batch.PolledRows.
func (ctl *Controller) PolledRowDeleted() { ctl.Deletes.Observe(true) }

// AwaitWriters waits until the write transactions that are running have ended, and fails if that takes long.
func (ctl *Controller) AwaitWriters(ctx context.Context, conn *pgx.Conn) error {
	return ctl.slots.AwaitWriters(ctx, conn)
}

// SkipCost describes what skipping the slot's WAL does to the unpublished events.
func (ctl *Controller) SkipCost() string { return ctl.slots.SkipCost() }

// Inspect describes the table and verifies that the server can stream it.
func (ctl *Controller) Inspect(ctx context.Context, conn *pgx.Conn) (table.Info, error) {
	return inspect(ctx, conn, ctl.deps.Outbox)
}

func inspect(ctx context.Context, conn *pgx.Conn, outbox *table.Outbox) (table.Info, error) {
	info, err := tablecheck.Inspect(ctx, conn, outbox)
	if err != nil {
		return info, err
	}

	if err := cmp.Or(outbox.CheckStreamable(info), outbox.CheckRowFilters(info)); err != nil {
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
func withSlot(ctx context.Context, slots *slot.Manager, f func(*pgx.Conn, table.Info, slot.Status) error) error {
	return slots.Outbox.WithConn(ctx, func(sql *pgx.Conn, info table.Info) error {
		status, err := slots.Status(ctx, sql)
		if err != nil {
			return err
		}
		return f(sql, info, status)
	})
}

func streamName(slots *slot.Manager) string {
	return slots.Names.Stream() + state.StreamSuffix(slots.Outbox)
}

func ignoreLocked(err error) error {
	if errors.Is(err, state.ErrLocked) {
		return nil
	}
	return err
}
