package replication

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/outbox"
	"walrelay/postgres/state"
	"walrelay/replication/reread"
	"walrelay/replication/slotlifecycle"
)

const (
	unpersistedLimit = windowRows / 4 // this many rows force a write, because reading stops at windowRows

	progressPauseFactor = 20 // the pause after a write, as a multiple of its duration

	unavailablePause = 100 * time.Millisecond // the pause if walrelay_state is locked or missing
)

// ledger stores how far the session has published and settled, and approves the LSNs that the stream may confirm.
type ledger struct {
	env       *env
	sql       *pgx.Conn
	control   *control
	tracker   *checkpoint.Tracker
	approval  *approval
	resume    *resumeState
	overlap   *slotlifecycle.Overlap
	distance  *distance
	lifecycle *slotlifecycle.Controller
	watcher   *slotlifecycle.Watcher
	process   state.Process
	habit     *reread.HabitStore
	ignored   *delivery.IgnoredRows

	progress      progress
	second        secondConn
	lastApproval  time.Time
	idleApprovals int // consecutive ones without an event
}

// progress schedules the writes of state.Progress.
type progress struct {
	interval     time.Duration
	commit       state.Commit
	lastWrite    time.Time
	next         time.Time // earliest time of the next write
	covered      uint64    // token of the first row that walrelay_state does not show as published
	listed       uint64    // token of the last row that recordDeleted has stored
	unreplicated bool      // the last write may not have reached PostgreSQL's standbys yet
}

func newProgress(g delivery.Guarantee) progress {
	interval, commit := g.ProgressPolicy()
	return progress{interval: interval, commit: commit, lastWrite: time.Now()}
}

// storeBetweenBatches stores the progress, unless that will happen during the next batch.
func (l *ledger) storeBetweenBatches(ctx context.Context, next []checkpoint.Pending) error {
	if l.second.conn != nil && len(next) >= l.env.fullBatch && !hasDeadLetters(next) {
		return nil
	}
	if time.Since(l.second.used) > monitorInterval {
		l.second.close()
	}
	return l.storeAndApprove(ctx, l.sql)
}

// storeAndApprove does whichever of the two is due.
func (l *ledger) storeAndApprove(ctx context.Context, conn *pgx.Conn) error {
	if l.checkProgress() && l.progressDue() == 0 {
		if err := l.writeProgress(ctx, conn); err != nil {
			return err
		}
	}
	return l.approve(ctx, conn)
}

// storeProgress stores any new progress at once.
func (l *ledger) storeProgress(ctx context.Context, conn *pgx.Conn) error {
	if !l.checkProgress() {
		return nil
	}
	return l.writeProgress(ctx, conn)
}

// checkProgress reports whether there is new progress to store. After an interval without any, the last write counts as replicated.
func (l *ledger) checkProgress() bool {
	p := &l.progress
	rows := l.tracker.Unpersisted()
	if rows == 0 && p.unreplicated && time.Since(p.lastWrite) >= p.interval {
		l.tracker.MarkProgressReplicated()
		p.unreplicated = false
	}
	return rows != 0 && l.env.persistsProgress()
}

// progressDue returns the time until the next write, or never.
func (l *ledger) progressDue() time.Duration {
	p := &l.progress
	rows := l.tracker.Unpersisted()
	switch {
	case !l.env.persistsProgress(), rows == 0 && !p.unreplicated:
		return never
	case rows >= unpersistedLimit:
		return max(0, time.Until(p.next))
	}
	return max(0, time.Until(p.next), time.Until(p.lastWrite.Add(p.interval)))
}

func (l *ledger) writeProgress(ctx context.Context, conn *pgx.Conn) error {
	p := &l.progress
	now := time.Now()
	at, token := l.tracker.SettledPosition()
	if l.env.admission.HasState {
		published, covered := l.tracker.PublishedPosition()
		advanced, err := l.advanceProgress(ctx, conn, at, published, p.commit)
		if !l.distance.distant() { // otherwise the duration is network time, not load
			p.next = time.Now().Add(progressPauseFactor * time.Since(now))
		}

		p.lastWrite = now
		if err != nil {
			return err
		}

		if !advanced { // walrelay_state is locked: let the stream advance only as rows are settled
			l.tracker.MarkPersisted(token)
			p.next = now.Add(unavailablePause)
			return nil
		}

		p.covered = covered
		l.tracker.MarkPersisted(covered)
	} else {
		token = l.tracker.ConfirmedToken()
		p.lastWrite = now
		p.next = now.Add(unavailablePause)
	}

	l.tracker.MarkProgressStored(token)
	if list := l.resume.inherited.Load(); list != nil && !list.persisted {
		l.resume.inherited.CompareAndSwap(list, &inheritedList{from: at, rows: list.rows, persisted: true})
	}

	p.unreplicated = true
	return nil
}

// advanceProgress writes the two positions. While the stream replays rows, the tracker's published position is
// before that of the earlier sessions, which must stay.
func (l *ledger) advanceProgress(ctx context.Context, conn *pgx.Conn, settled, published outbox.Position, commit state.Commit) (advanced bool, err error) {
	if err := l.storeFindings(ctx, conn); err != nil {
		return false, err
	}

	progress := state.Progress{
		Settled:   settled,
		Published: later(l.resume.published, published),
		Process:   l.process,
	}
	return state.ProgressOf(l.env.outbox).Advance(ctx, conn, progress, l.lifecycle.StreamName(), commit)
}

// storeFindings stores what the stream has found out about the application. It must precede each write of a position, because no
// later stream reads the rows before that.
func (l *ledger) storeFindings(ctx context.Context, conn *pgx.Conn) error {
	if !l.env.admission.HasState {
		return nil
	}
	if err := l.habit.Store(ctx, conn); err != nil {
		return err
	}
	return l.ignored.Store(ctx, conn, l.env.info)
}

// beforeBatch stores what later sessions must know about rows that are about to be settled.
func (l *ledger) beforeBatch(ctx context.Context, batch []checkpoint.Pending) error {
	if !l.env.defersSettling() {
		return nil
	}
	if err := l.recordPublished(ctx, batch[len(batch)-1].Token); err != nil || !l.env.deletes() {
		return err
	}
	return l.recordDeleted(ctx, batch)
}

// afterBatch stores whether the marker has missed rows that the application has deleted.
func (l *ledger) afterBatch(ctx context.Context) error { return l.watcher.StoreDeletes(ctx, l.sql) }

// recordPublished stores that the rows up to token are on Kafka, before they are settled, so that
// no later stream resends a settled row. If one did and lost its slot halfway, polling would not
// resend the newer settled rows, and their keys would end on older events. The write is
// asynchronous: the commit of the settle statement flushes it.
func (l *ledger) recordPublished(ctx context.Context, token uint64) error {
	p := &l.progress
	if token < p.covered {
		return nil
	}

	at, _ := l.tracker.SettledPosition()
	published, next := l.tracker.PublishedPosition()
	if next == p.covered { // the position cannot advance until a dead letter is written
		return nil
	}

	advanced, err := l.advanceProgress(ctx, l.sql, at, published, state.CommitAsync)
	if advanced {
		p.covered = next
		l.tracker.MarkPersisted(next)
	}

	return err
}

// recordDeleted stores the rows that are about to be deleted although an unwritten dead letter keeps recordPublished from
// covering them. Nothing else could tell them from rows that the application has deleted.
func (l *ledger) recordDeleted(ctx context.Context, pending []checkpoint.Pending) error {
	var rows []checkpoint.Row
	_, next := l.tracker.PublishedPosition()
	for _, p := range pending {
		if !p.DeadLettered && p.Token >= next && p.Token > l.progress.listed {
			rows = append(rows, p.Row)
			l.progress.listed = p.Token
		}
	}

	return l.watcher.StoreStreamed(ctx, l.sql, rows)
}
