package replication

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/internal/logonce"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/table"
	"walrelay/replication/reconcile"
	"walrelay/replication/reread"
	"walrelay/replication/slotlifecycle"
)

// Options configure a Source.
type Options struct {
	Config    Config
	Deps      *delivery.Deps
	Memory    *delivery.Memory
	Lifecycle *slotlifecycle.Controller // provides the slot
	Registry  prometheus.Registerer

	// OnTakeoverRequest, if set, is the OnRequest of a standby's leader.Lock.
	OnTakeoverRequest func() bool

	// BeforeStop, if set, runs once a stopping stream has drained. The stream then confirms its writes too, as pg_upgrade requires.
	BeforeStop func(context.Context)

	// ReadsCommitted publishes the table's version of the rows that the application completes after their insert.
	ReadsCommitted bool

	Sweep         time.Duration // interval of the reconciliation scan; 0 disables it
	MaxUnsettled  int           // how many published rows may wait to be marked or deleted
	SettleTimeout time.Duration // how long a stopping relay keeps settling those rows

	SettleRows int // rows per settle batch; 0 uses the default
	HeldBytes  int // memory for transactions that PostgreSQL sends while they are in progress
}

// Source streams one table.
type Source struct {
	opts     Options
	status   status
	metrics  *metrics
	verified atomic.Bool // Verify has opened a replication connection

	// What outlives a session. The parts of the next one get the values that they need. One session runs at a time.
	last         lastStream
	timeout      senderTimeout
	protocol     protocol
	discarded    map[checkpoint.Row]bool // events that an operator has discarded
	ignoredUntil outbox.Position         // the position after the last row that was counted as ignored
	sharedIDs    sharedIDCheck
	rereading    *reread.Memory
	scans        reconcile.Memory
	logged       logonce.Messages
}

// New returns a Source without connecting.
func New(o Options) *Source {
	src := &Source{
		opts:      o,
		status:    status{interval: o.Config.StatusInterval},
		timeout:   senderTimeout{value: minSenderTimeout},
		discarded: make(map[checkpoint.Row]bool),
		rereading: reread.NewMemory(o.Deps.Log),
	}
	src.status.Store(&State{Phase: PhaseStopped, Since: time.Now()})
	src.metrics = newMetrics(o.Registry, src)
	return src
}

// Verify checks, without the advisory lock, that the table can be streamed and that the role may open
// a replication connection. It ignores a lack of walsenders, because the leader's will be released.
func (src *Source) Verify(ctx context.Context, sql *pgx.Conn) (table.Info, error) {
	info, err := src.opts.Lifecycle.Inspect(ctx, sql)
	if err != nil {
		return info, err
	}

	connect := postgres.ConnectReplication
	if src.verified.Load() {
		connect = postgres.ReconnectReplication
	}

	repl, err := connect(ctx, src.opts.Deps.Outbox.Database, minSenderTimeout, src.opts.Deps.Log)
	if err == nil {
		src.verified.Store(true)
		postgres.Close(repl)
	}

	if mode, ok := errors.AsType[*postgres.ModeError](err); ok && mode.Transient {
		return info, nil
	}

	return info, err
}

// CheckDiscarded reports whether an operator has marked the row of a poison event as published. If
// so, later sessions skip the event. It also sets p.Remedy to the statement that discards the
// event.
func (src *Source) CheckDiscarded(ctx context.Context, p *delivery.PoisonError) (bool, error) {
	o := src.opts.Deps.Outbox
	discarded, discard, err := o.CheckDiscarded(ctx, p.Row, p.Err)
	streamed := p.Position.LSN != 0
	hasStatement := discard != table.Discard{}
	remedy := discard.Remedy()
	switch {
	case !hasStatement && !streamed && o.AfterPublish == checkpoint.Keep: // a row of the initial snapshot
		remedy = "delete its row, or set RELAY_KEEP_DEAD_LETTERS=true to dead-letter it"
	case !hasStatement, discard.Deletes && streamed:
		if oldest, ok := src.Oldest(); ok && oldest != p.Row && err == nil && !discarded && streamed {
			return false, fmt.Errorf("row %s must be published first, because advancing the slot would skip it too", oldest.ID())
		}

		// Without a row to mark, the only way to skip the event is to advance the slot past its
		// transaction. A row that remains must be deleted too, or gap recovery would publish it.
		if discard.Deletes {
			discard.SQL += "; "
		}

		remedy = postgres.ShowSQL("%sSELECT pg_catalog.pg_replication_slot_advance('%s', pg_lsn '%s' + 1)",
			discard.SQL, o.Names.Slot(), pglogrepl.LSN(p.Position.LSN)) + "which discards the rest of its transaction too"
	}

	p.Remedy = remedy
	if discarded {
		src.discarded[p.Row] = true
	}

	return discarded, err
}

// KeptRows returns the progress of a session that marks the rows that RELAY_AFTER_PUBLISH=keep has published, or nil.
func (src *Source) KeptRows() *reconcile.KeptRows { return src.scans.KeptRows.Load() }
