package replication

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/engine/delivery"
	"walrelay/internal/store/leader"
	"walrelay/internal/store/slot"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
	"walrelay/outbox"
)

// The slot outlives a fallback to polling, because it may hold events whose rows were deleted. A
// readable slot is dropped only if it retains too much WAL because the relay is lagging. That check
// is called the disk guard.

const (
	walsenderGrace = 5 * time.Second  // for our own walsender to notice that its client has gone
	lockTimeout    = 10 * time.Second // for the previous session to release the advisory lock
	lockPoll       = 100 * time.Millisecond
)

var errSlotLost = &delivery.RestartError{Reason: delivery.ReasonGap, Text: "the slot was dropped or invalidated before streaming started"}

func (s *Source) drop(ctx context.Context, sql *pgx.Conn, reason string) error {
	err := slot.Apply(ctx, sql, s.Shared.Log, slot.Change{Slot: s.Outbox.Names.Slot(), Owner: s.slots.Owner(), Reason: reason, Grace: walsenderGrace})
	if err == nil {
		s.setup.prepared, s.setup.creating = 0, false
		s.polled.stop()
	}
	return err
}

// Drop drops the slot if it exists and belongs to this outbox. The relay must be the leader.
func (s *Source) Drop(ctx context.Context, sql *pgx.Conn) error {
	return ignoreForeign(s.drop(ctx, sql, "requested by the caller"))
}

func ignoreForeign(err error) error {
	if _, foreign := errors.AsType[*slot.ForeignError](err); foreign {
		return nil
	}
	return err
}

// Release is Drop on a connection of its own.
func (s *Source) Release(ctx context.Context) error {
	return s.withSlot(ctx, func(sql *pgx.Conn, _ table.Info, _ slot.Status) error { return s.Drop(ctx, sql) })
}

// withSlot calls f with a new connection and the current state of the slot.
func (s *Source) withSlot(ctx context.Context, f func(*pgx.Conn, table.Info, slot.Status) error) error {
	return s.Outbox.WithConn(ctx, func(sql *pgx.Conn, v table.Info) error {
		w, err := s.slots.Status(ctx, sql)
		if err != nil {
			return err
		}
		return f(sql, v, w)
	})
}

// Abandon switches the table to polling, drops the slot and reports the gap. It does not wait for
// Kafka, because the server's disk is at risk. It does nothing if another relay has become leader.
func (s *Source) Abandon(ctx context.Context) error {
	return s.withSlot(ctx, func(sql *pgx.Conn, v table.Info, w slot.Status) error {
		for deadline := time.Now().Add(lockTimeout); ; {
			won, err := leader.New(sql.PgConn(), v.TableOID, s.Outbox.Shard).TryAcquire(ctx)
			if won {
				break
			}
			if err != nil || time.Now().After(deadline) {
				return err
			}
			if err := postgres.Sleep(ctx, lockPoll); err != nil {
				return err
			}
		}
		if err := s.stateTable.WriteState(ctx, sql.PgConn(), v, state.State{Phase: state.Polling}); err != nil {
			return err
		}
		return s.discard(ctx, sql, v, w)
	})
}

// discard drops the slot and reports the WAL that it still held as a gap.
func (s *Source) discard(ctx context.Context, sql *pgx.Conn, v table.Info, w slot.Status) error {
	if !w.Usable(v) { // detectGap reports the gap of an unusable slot
		return ignoreForeign(s.drop(ctx, sql, "it is invalidated or uses two-phase decoding"))
	}
	if err := s.checkNoMessages(ctx, sql, v); err != nil {
		return err
	}
	if err := s.drop(ctx, sql, s.slots.OverLimit(w)); err != nil {
		return ignoreForeign(err)
	}
	// Start at the recorded LSN, in case someone had moved the slot since the last session. If that
	// is unreadable, the start is unknown.
	record, _, err := s.stateTable.ReadSlot(ctx, sql)
	g := state.Gap{Cause: CauseRetained, To: w.Current}
	if err == nil {
		g.From = min(w.ConfirmedFlush, cmp.Or(record.Confirmed, w.ConfirmedFlush))
	}
	_, err = s.openGap(ctx, sql, v, g)
	return err
}

// lagsOverLimit reports whether the slot retains too much WAL because the relay has not caught up.
// The slot's own position can understate the progress: an idle relay confirms only every few seconds,
// and a restart of PostgreSQL can rewind it to the start of a long transaction.
func (s *Source) lagsOverLimit(w slot.Status) bool {
	if settled := pglogrepl.LSN(s.settledLSN.Load()); settled <= w.Current {
		w.ConfirmedFlush = max(w.ConfirmedFlush, settled)
	}
	return s.slots.OverLimit(w) != "" && !s.slots.CaughtUp(w)
}

// replaceable reports whether RELAY_MODE=auto may drop the slot.
func (s *Source) replaceable(w slot.Status) bool {
	return s.fallback && w.Slot && (w.Lost() || w.TwoPhase || s.lagsOverLimit(w))
}

// discardIfReplaceable returns the new state of the slot.
func (s *Source) discardIfReplaceable(ctx context.Context, sql *pgx.Conn, v table.Info, w slot.Status) (slot.Status, error) {
	if !s.replaceable(w) {
		return w, nil
	}
	if err := s.discard(ctx, sql, v, w); err != nil {
		return w, err
	}
	return s.slots.Status(ctx, sql)
}

// Guard drops the slot if it retains too much WAL and the relay can poll instead. It recreates a
// lost slot if the WAL is the only copy of the events. It is for a leader that polls or waits for
// Kafka, and reports whether a slot remains to be checked.
func (s *Source) Guard(ctx context.Context) (remains bool, err error) {
	err = s.withSlot(ctx, func(sql *pgx.Conn, v table.Info, w slot.Status) (err error) {
		w, err = s.discardIfReplaceable(ctx, sql, v, w)
		if err != nil {
			return err
		}
		remains = w.Usable(v)
		if s.mustRecreate(w) {
			remains, err = s.recreateOutsideSession(ctx, sql, w)
		}
		return ignoreForeign(err)
	})
	if _, cannotStream := errors.AsType[*postgres.ModeError](err); cannotStream {
		return false, nil // Prepare or the next session reports the reason
	}
	return remains || err != nil, err
}

// GuardIfNoLeader is Guard for a relay without the advisory lock. It takes the lock only while it
// changes the slot, and does nothing if another relay holds it.
func (s *Source) GuardIfNoLeader(ctx context.Context) error {
	return s.withSlot(ctx, func(sql *pgx.Conn, v table.Info, w slot.Status) error {
		if !s.replaceable(w) && !s.mustRecreate(w) {
			return nil
		}
		lock := leader.New(sql.PgConn(), v.TableOID, s.Outbox.Shard)
		if acquired, err := lock.TryAcquire(ctx); !acquired {
			return err
		}
		return s.Shared.Lease.Hold(ctx, lock, leader.PingInterval, func(ctx context.Context) error {
			_, err := s.Guard(ctx)
			return err
		})
	})
}

func (s *Source) recreateOutsideSession(ctx context.Context, sql *pgx.Conn, w slot.Status) (created bool, err error) {
	v, err := s.inspect(ctx, sql)
	if err != nil {
		return false, err
	}
	if _, gap, err := s.detectGap(ctx, sql, v, w, state.Polling); err != nil || !gap.Open {
		return false, err // a missing slot without a gap never existed, so create none
	}
	repl, err := s.connectReplication(ctx)
	if err != nil {
		return false, err
	}
	defer postgres.Close(repl)
	err = s.recreate(ctx, sql, repl, v, w)
	return err == nil, err
}

// checkIdleSlot is the disk guard of a session that does not stream yet, and may wait for Kafka or an
// operator. It returns an error if the session must end, so that the slot can be recreated or dropped.
func (o *Opening) checkIdleSlot(ctx context.Context) (failure error) {
	s := o.startup.source
	_ = s.withSlot(ctx, func(_ *pgx.Conn, _ table.Info, w slot.Status) error { // after an error, the next call checks again
		s.update(func(st *State) { st.Watch = Watch(w) })
		failure = errSlotLost
		if !s.mustRecreate(w) {
			failure = s.checkLimit(w)
		}
		return nil
	})
	return failure
}

// MustWait reports whether the relay should retry streaming instead of polling. That is the case if
// the slot is healthy and may hold events whose rows were deleted. Polling would not see them, and
// would publish newer events first.
func (s *Source) MustWait(ctx context.Context) (wait bool, err error) {
	err = s.withSlot(ctx, func(sql *pgx.Conn, v table.Info, w slot.Status) error {
		if !w.Usable(v) || !w.Publishes() || len(w.MissingColumns) > 0 || s.lagsOverLimit(w) {
			return nil
		}
		if err := s.slots.Owner().Verify(ctx, sql, s.Outbox.Names.Slot()); err != nil {
			return ignoreForeign(err)
		}
		// If walrelay_state is unreadable, rely on the deletes that this process has seen. Polling
		// by mistake does not drop the slot, so its events can still be streamed later.
		record, _, _ := s.stateTable.ReadSlot(ctx, sql)
		wait = s.WALOnly() || record.DeletedAt != 0
		return nil
	})
	return wait, err
}

// BeginPolling checks for a WAL gap and starts to record the published rows, so that a later stream
// can skip them. conn holds the advisory lock, and phase is the one stored in walrelay_state.
func (s *Source) BeginPolling(ctx context.Context, conn *pgx.Conn, v table.Info, phase state.Phase) error {
	w, err := s.slots.Status(ctx, conn)
	if err != nil {
		return err
	}
	if s.stateless { // the caller has just read walrelay_state, so it is available now
		s.stateless = false
	}
	s.observePublication(w)
	s.polled.generation.Store(uint32(v.IDGeneration.Value))
	if _, _, err := s.detectGap(ctx, conn, v, w, phase); err != nil {
		return err
	}
	if !w.Usable(v) {
		s.polled.target.Store(nil) // no slot will replay these rows
		return s.claimPolling(ctx, conn, v.TableOID, 0)
	}
	var from pglogrepl.LSN
	if phase == state.Streaming { // the slot may have collected rows since the last stream ended
		from, err = s.firstUnpublished(ctx, conn, v, w)
		if err != nil {
			return err
		}
		s.polled.endStream(w.Current)
	}
	if err := s.claimPolling(ctx, conn, v.TableOID, from); err != nil {
		return err
	}
	s.polled.start(from)
	if t := s.last.tracker; t != nil {
		_, delivered := t.PublishedRows(outbox.Position{})
		for _, p := range append(delivered, s.last.list...) {
			s.polled.add(p.Row)
		}
	}
	return nil
}
