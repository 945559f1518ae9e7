package replication

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/outbox"
	"walrelay/postgres/state"
)

// progress schedules the writes of state.Progress. It belongs to the settle goroutine.
type progress struct {
	interval     time.Duration
	commit       state.Commit
	lastWrite    time.Time
	next         time.Time // earliest time of the next write
	covered      uint64    // token of the first row that walrelay_state does not show as published
	listed       uint64    // token of the last row that recordDeleted has stored
	unreplicated bool      // the last write may not have reached PostgreSQL's standbys yet
}

const (
	unpersistedLimit = windowRows / 4 // this many rows force a write, because reading stops at windowRows

	progressPauseFactor = 20 // the pause after a write, as a multiple of its duration

	unavailablePause = 100 * time.Millisecond // the pause if walrelay_state is locked or missing
)

func newProgress(g delivery.Guarantee) progress {
	interval, commit := g.ProgressPolicy()
	return progress{interval: interval, commit: commit, lastWrite: time.Now()}
}

// progressDue returns the time until the next write, or never.
func (st *settling) progressDue() time.Duration {
	p := &st.progress
	rows := st.tracker.Unpersisted()
	switch {
	case !st.persistsProgress(), rows == 0 && !p.unreplicated:
		return never
	case rows >= unpersistedLimit:
		return max(0, time.Until(p.next))
	}
	return max(0, time.Until(p.next), time.Until(p.lastWrite.Add(p.interval)))
}

// storeProgress stores the progress if a write is due, or if force is set.
func (st *settling) storeProgress(ctx context.Context, conn *pgx.Conn, force bool) error {
	p := &st.progress
	now := time.Now()
	rows := st.tracker.Unpersisted()
	late := now.Sub(p.lastWrite) >= p.interval
	wanted := late || rows >= unpersistedLimit
	switch {
	case !st.persistsProgress():
		return nil
	case rows == 0:
		if p.unreplicated && late {
			st.tracker.MarkProgressReplicated()
			p.unreplicated = false
		}
		return nil
	case !force && (now.Before(p.next) || !wanted):
		return nil
	}

	at, token := st.tracker.SettledPosition()
	if st.admission.HasState {
		published, covered := st.tracker.PublishedPosition()
		advanced, err := st.advanceProgress(ctx, conn, at, published, p.commit)
		if !st.distance.distant() { // otherwise the duration is network time, not load
			p.next = time.Now().Add(progressPauseFactor * time.Since(now))
		}

		p.lastWrite = now
		if err != nil {
			return err
		}

		if !advanced { // walrelay_state is locked: let the stream advance only as rows are settled
			st.tracker.MarkPersisted(token)
			p.next = now.Add(unavailablePause)
			return nil
		}

		p.covered = covered
		st.tracker.MarkPersisted(covered)
	} else {
		token = st.tracker.ConfirmedToken()
		p.lastWrite = now
		p.next = now.Add(unavailablePause)
	}

	st.tracker.MarkProgressStored(token)
	if list := st.resume.inherited.Load(); list != nil && !list.persisted {
		st.resume.inherited.CompareAndSwap(list, &inheritedList{from: at, rows: list.rows, persisted: true})
	}

	p.unreplicated = true
	return nil
}

// advanceProgress writes the two positions. While the stream replays rows, the tracker's published position is
// before that of the earlier sessions, which must stay.
func (st *settling) advanceProgress(ctx context.Context, conn *pgx.Conn, settled, published outbox.Position, commit state.Commit) (advanced bool, err error) {
	if err := st.storeIgnored(ctx, conn); err != nil {
		return false, err
	}

	progress := state.Progress{
		Settled:   settled,
		Published: later(st.resume.published, published),
		Process:   st.memory.Leadership.Process(),
	}
	return st.source.progress.Advance(ctx, conn, progress, st.source.lifecycle.StreamName(), commit)
}

// restartIfClaimable ends a session that could not claim the progress row, once that is possible.
// A claim needs the connection that holds the advisory lock, which is busy streaming.
func (st *settling) restartIfClaimable(ctx context.Context) error {
	if !st.resume.unclaimed {
		return nil
	}

	unlocked, err := st.source.progress.Unlocked(ctx, st.sql)
	if unlocked {
		st.requestRestart(delivery.ErrStateUnlocked)
	}
	return err
}

// recordPublished stores that the rows up to token are on Kafka, before they are settled, so that
// no later stream resends a settled row. If one did and lost its slot halfway, polling would not
// resend the newer settled rows, and their keys would end on older events. The write is
// asynchronous: the commit of the settle statement flushes it.
func (st *settling) recordPublished(ctx context.Context, token uint64) error {
	p := &st.progress
	if !st.defersSettling() || token < p.covered {
		return nil
	}

	at, _ := st.tracker.SettledPosition()
	published, next := st.tracker.PublishedPosition()
	if next == p.covered { // the position cannot advance until a dead letter is written
		return nil
	}

	advanced, err := st.advanceProgress(ctx, st.sql, at, published, state.CommitAsync)
	if advanced {
		p.covered = next
		st.tracker.MarkPersisted(next)
	}

	return err
}

// recordDeleted stores the rows that are about to be deleted although an unwritten dead letter keeps recordPublished from
// covering them. Nothing else could tell them from rows that the application has deleted.
func (st *settling) recordDeleted(ctx context.Context, pending []checkpoint.Pending) error {
	if !st.defersSettling() || !st.source.deletes() {
		return nil
	}

	var rows []checkpoint.Row
	_, next := st.tracker.PublishedPosition()
	for _, p := range pending {
		if !p.DeadLettered && p.Token >= next && p.Token > st.progress.listed {
			rows = append(rows, p.Row)
			st.progress.listed = p.Token
		}
	}

	return st.watcher.StoreStreamed(ctx, st.sql, rows)
}
