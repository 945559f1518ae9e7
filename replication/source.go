// Package replication streams the inserts of an outbox table from a logical replication slot, in
// commit order. It confirms an LSN to PostgreSQL once all earlier rows are published and settled.
// To settle a row is to mark it as published or delete it. Users may rely only on Config.
//
// A Source lasts for the whole process and runs one session at a time. A session has two
// goroutines. The stream goroutine owns the replication connection. The settle goroutine owns the
// SQL connection, on which it settles rows and monitors the server. If either fails, both end, and
// the next session starts with new connections, a new decoder and a new tracker.
//
// The slot belongs to package slotlifecycle. A session gets it from there, ready to be streamed from, and
// never creates, drops or replaces it.
package replication

import (
	"cmp"
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/postgres/walsender"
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

// Source streams one table and carries the resume state from one session to the next.
type Source struct {
	cfg               Config
	outbox            table.Outbox
	deps              *delivery.Deps
	memory            *delivery.Memory
	lifecycle         *slotlifecycle.Controller
	progress          state.ProgressStore
	metrics           *metrics
	onTakeoverRequest func() bool
	beforeStop        func(context.Context)
	keptRows          atomic.Pointer[KeptRows]
	state             atomic.Pointer[State]

	sweep         time.Duration
	maxUnsettled  int
	settleTimeout time.Duration
	batch         int // rows per settle batch
	heldBytes     int

	readsCommitted bool
	types          typeChecks
	habit          habit

	verified      atomic.Bool // Verify has opened a replication connection
	warnedChanged atomic.Bool
	warnedIgnored time.Time // used only by the stream, as are the next two
	warnedZero    bool
	ignoredUntil  outbox.Position // the position after the last row that was counted as ignored

	reportedSharedID time.Time // used only by the settle goroutine

	// State that outlives a session. It needs no lock, because one session runs at a time.
	last     lastStream
	next     nextSession
	timeout  senderTimeout
	protocol protocol
}

// State is a snapshot of the source for readiness checks and metrics.
type State struct {
	Phase        Phase
	Since        time.Time
	ActiveUntil  time.Time // when it last left a phase other than stopped and connecting
	LastMessage  time.Time // when the last message arrived from the server
	statusSentAt time.Time // when the last status update was sent
	full         bool      // the in-flight limit is reached, so the stream is not being read

	received pglogrepl.LSN // as of statusSentAt
	tracker  *checkpoint.Tracker
}

// Phase is a stage in the life cycle of a session.
type Phase string

const (
	PhaseStopped    Phase = "stopped"
	PhaseConnecting Phase = "connecting"
	PhaseStandby    Phase = "standby" // another relay holds the lock
	PhaseCopying    Phase = "copying" // rows that the slot does not hold are published from the table
	PhaseStreaming  Phase = "streaming"
)

// Active reports whether a session is established.
func (p Phase) Active() bool { return p != PhaseStopped && p != PhaseConnecting }

// New returns a Source without connecting.
func New(o Options) *Source {
	src := &Source{
		cfg: o.Config, outbox: *o.Deps.Outbox, deps: o.Deps, memory: o.Memory, lifecycle: o.Lifecycle, progress: state.ProgressOf(o.Deps.Outbox),
		onTakeoverRequest: o.OnTakeoverRequest, beforeStop: o.BeforeStop, readsCommitted: o.ReadsCommitted,
		sweep: o.Sweep, maxUnsettled: o.MaxUnsettled, settleTimeout: o.SettleTimeout, batch: cmp.Or(o.SettleRows, settleBatch), heldBytes: o.HeldBytes,
	}
	src.types.states = make(map[eventType]*typeState)
	src.timeout.value = minSenderTimeout
	src.next.discarded = make(map[checkpoint.Row]bool)
	src.state.Store(&State{Phase: PhaseStopped, Since: time.Now()})
	src.metrics = newMetrics(o.Registry, src)
	return src
}

// CheckDiscarded reports whether an operator has marked the row of a poison event as published. If
// so, later sessions skip the event. It also sets p.Remedy to the statement that discards the
// event.
func (src *Source) CheckDiscarded(ctx context.Context, p *delivery.PoisonError) (bool, error) {
	discarded, discard, err := src.outbox.CheckDiscarded(ctx, p.Row, p.Err)
	streamed := p.Position.LSN != 0
	hasStatement := discard != table.Discard{}
	remedy := discard.Remedy()
	switch {
	case !hasStatement && !streamed && !src.settles(): // a row of the initial snapshot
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
			discard.SQL, src.outbox.Names.Slot(), pglogrepl.LSN(p.Position.LSN)) + "which discards the rest of its transaction too"
	}

	p.Remedy = remedy
	if discarded {
		src.next.discarded[p.Row] = true
	}

	return discarded, err
}

// Received returns the LSN up to which the stream had been read at a recent time.
func (src *Source) Received() (pglogrepl.LSN, time.Time) {
	current := src.state.Load()
	return current.received, current.statusSentAt
}

// MessageInterval returns how often a healthy stream renews State.LastMessage, or 0 if no stream is being read.
func (src *Source) MessageInterval() time.Duration {
	if current := src.state.Load(); current.Phase != PhaseStreaming || current.full {
		return 0
	}
	return pingAfter + 2*src.cfg.StatusInterval // one status update requests a reply, and the next records it
}

// State returns the current state.
func (src *Source) State() State { return *src.state.Load() }

// Stats returns the tracker statistics of the current or last session.
func (src *Source) Stats() checkpoint.Stats {
	if t := src.state.Load().tracker; t != nil {
		return t.Stats()
	}
	return checkpoint.Stats{}
}

func (src *Source) setPhase(p Phase) {
	src.update(func(next *State) {
		if next.Phase != p {
			if next.Phase.Active() {
				next.ActiveUntil = time.Now()
			}
			silent := !next.full && time.Since(next.LastMessage) > 2*pingAfter+src.cfg.StatusInterval // a full session does not read
			if next.Phase == PhaseStreaming && silent {
				next.ActiveUntil = next.LastMessage // the outage began with the silence
			}
			next.Phase = p
			next.Since = time.Now()
		}
	})
}

// update changes the state atomically. change may run more than once.
func (src *Source) update(change func(*State)) {
	for {
		old := src.state.Load()
		next := *old
		change(&next)
		if src.state.CompareAndSwap(old, &next) {
			return
		}
	}
}

// Ready returns nil if the relay is a standby, is publishing from the table, or has recently
// exchanged messages with the walsender. Without a session, it reports the time since downSince.
func (src *Source) Ready(downSince time.Time) error {
	current := src.State()
	now := time.Now()
	switch current.Phase {
	case PhaseStandby, PhaseCopying:
		return nil
	case PhaseStreaming:
		if silent := now.Sub(current.statusSentAt); silent > src.cfg.StatusInterval+walsender.WriteTimeout {
			return fmt.Errorf("no status update was sent to PostgreSQL for %v", silent.Round(time.Second))
		}
		if silent := now.Sub(current.LastMessage); silent > 2*minSenderTimeout && !current.full {
			return fmt.Errorf("no message from PostgreSQL for %v", silent.Round(time.Second))
		}
		return nil
	}
	return fmt.Errorf("not streaming: %s for %v", current.Phase, now.Sub(downSince).Round(time.Second))
}

// Oldest returns the oldest unacknowledged row of the current or last session, if any.
func (src *Source) Oldest() (row checkpoint.Row, ok bool) {
	if t := src.state.Load().tracker; t != nil {
		return t.Oldest()
	}
	return checkpoint.Row{}, false
}
