package relay

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/polling"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// errPrefersWAL ends a polling session before it has published anything.
var errPrefersWAL = errors.New("the slot can be streamed from")

// beginPolling makes a polling session the successor of the last leader, which has stored the given phase. It returns
// errPrefersWAL if that leader left a usable slot.
func (m *modeSwitch) beginPolling(ctx context.Context, conn *pgx.Conn, info table.Info, stored state.Phase) error {
	if !m.canStream() {
		return m.memory.Leadership.Claim(ctx, conn, info.TableOID, func(state.LastLeader) pglogrepl.LSN { return 0 }) // it does not store the rows that it polls
	}

	if m.expectsHandover() && stored == state.Streaming && m.outbox.AfterPublish == checkpoint.Keep {
		return errPrefersWAL // another relay may have streamed since this one chose to poll, and its rows look pending
	}

	if m.expectsHandover() && (stored == state.Streaming || stored == state.Copying) {
		usable, err := m.lifecycle.CanResume(ctx, conn)
		if err != nil {
			return err
		}
		if usable {
			return errPrefersWAL
		}
	}

	return m.lifecycle.BeginPolling(ctx, conn, info, stored, m.wal.Published())
}

// expectsHandover reports whether a polling relay knows of no obstacle to streaming.
func (m *modeSwitch) expectsHandover() bool { return m.canStream() && m.active.get().why == nil }

// adoptUnsettled takes over the rows that the stream published but did not settle. The poller must settle them without
// publishing them again.
func (m *modeSwitch) adoptUnsettled(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	unsettled, err := m.wal.Unsettled(ctx, conn)
	if err != nil {
		return err
	}

	m.memory.Carried.Adopt(info.TableOID, unsettled)
	m.wal.Forget()
	return nil
}

// prepareStream runs next to a polling session. It prepares the slot, with retries, and then asks the session to end once it
// has no backlog. It returns nil when ctx is cancelled, or an error if RELAY_MODE=wal cannot get its slot.
func (m *modeSwitch) prepareStream(ctx context.Context) error {
	at := time.Now()
	if p := m.active.get(); p.why != nil && (!m.lifecycle.Deletes.WALOnly() || p.why.Cause == postgres.CauseNoProgress) {
		at = p.since.Add(m.retry)
	}

	guard := m.lifecycle.Guard.WhilePolling(func() bool { return m.poll.State().Phase == polling.PhasePolling || m.pause.active() })
	for guard.Until(ctx, func() bool {
		st := m.poll.State()
		return st.Phase == polling.PhasePolling && (st.Idle || m.lifecycle.Deletes.WALOnly()) && m.memory.Latest.MayHaveState() && !time.Now().Before(at)
	}) {
		err := m.prepareSlot(ctx)
		guard.Reset()
		if err == nil {
			m.lastPrepareError = ""
			m.poll.Yield()
			guard.Until(ctx, guard.NoSlot) // or until polling ends and cancels ctx
			err = errors.New("the slot was dropped before the backlog was published")
		}

		if ctx.Err() != nil {
			return nil
		}

		if why, ok := errors.AsType[*postgres.ModeError](err); ok {
			if m.configured == WAL {
				return why
			}
			m.keepPolling(why)
		} else if text := err.Error(); text != m.lastPrepareError {
			m.lastPrepareError = text
			m.log.Info("still polling: streaming is not possible yet", "error", err, "next_try", m.retry)
		}

		at = time.Now().Add(m.retry)
	}

	return nil
}

// prepareSlot makes one attempt to prepare the slot.
func (m *modeSwitch) prepareSlot(ctx context.Context) error {
	if m.active.get().why != nil { // otherwise prepareFallback has yet to decide whether the relay may go on polling
		if err := m.lifecycle.CheckCrashes(ctx); err != nil {
			return err
		}
	}

	err := m.lifecycle.Prepare(ctx)
	if postgres.HasCode(err, pgerrcode.DuplicateObject) {
		return m.lifecycle.Prepare(ctx) // another database's relay took the default slot name
	}
	return err
}
