package replication

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/engine/delivery"
	"walrelay/internal/store/slot"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
)

// checkContinuity detects a gap before the session streams, and replaces a lost slot at once if the
// WAL is the only copy of the events. It returns the new state of the slot.
func (x *startup) checkContinuity(ctx context.Context, w slot.Status) (_ slot.Status, err error) {
	x.source.observePublication(w)
	if !x.store.Persistent() {
		x.record.Publication, x.record.Verified = x.source.last.record.Publication, x.source.last.record.Verified
		switch {
		case w.Lost():
			x.source.reportGap(state.Gap{Cause: causeLost, From: w.ConfirmedFlush, To: w.Current})
		case !w.Slot && x.source.last.streamed:
			x.source.reportGap(state.Gap{Cause: causeGone, From: x.source.last.settled, To: w.Current})
		}
		return w, nil
	}
	x.record, x.gap, err = x.source.detectGap(ctx, x.sql, x.info, w, x.stored.Phase)
	if err != nil {
		return w, err
	}
	if w.Usable(x.info) {
		return w, x.skipUndecodable(ctx, w)
	}
	if !x.gap.Open || !x.source.mustRecreate(w) {
		return w, nil
	}
	if err := x.source.recreate(ctx, x.sql, x.repl, x.info, w); err != nil {
		return w, err
	}
	return x.source.slots.Status(ctx, x.sql)
}

// mustRecreate reports whether events are being lost for lack of a slot.
func (s *Source) mustRecreate(w slot.Status) bool { return s.WALOnly() && (!w.Slot || w.Lost()) }

// recreate replaces a dropped or invalidated slot. The caller must have stored an open WAL gap in
// walrelay_state, so that no session assumes that the new slot has all pending rows.
func (s *Source) recreate(ctx context.Context, sql *pgx.Conn, repl *pgconn.PgConn, v table.Info, w slot.Status) error {
	s.Shared.Log.Warn("the slot is gone or invalidated, and the table cannot replace the WAL: creating a new slot at once", "slot", s.Slot())
	if err := s.drop(ctx, sql, "PostgreSQL has invalidated it"); err != nil {
		return err
	}
	if err := s.slots.EnsurePublication(ctx, sql, w, v); err != nil {
		return err
	}
	s.polled.start(w.Current)
	if err := s.slots.Create(ctx, sql, repl, v, "NOEXPORT_SNAPSHOT", "nothing"); err != nil {
		return err
	}
	s.Shared.Log.Info("slot created", "slot", s.Slot())
	return nil
}

// observePublication tracks the first LSN at which the publication was seen to include the table.
func (s *Source) observePublication(w slot.Status) {
	if !w.Publishes() {
		s.setup.publishedAt = 0
	} else if s.setup.publishedAt <= w.ConfirmedFlush || s.setup.publishedAt > w.Current {
		s.setup.publishedAt = w.Current
	}
}

// undecodable is a range of WAL at which PostgreSQL ends every stream with an error.
type undecodable struct {
	gap     state.Gap
	started time.Time // start time of the server on which the LSNs are valid
	err     error
}

func (u *undecodable) Error() string {
	return fmt.Sprintf("PostgreSQL cannot decode the WAL before %v; its rows are published from the table: %v", u.gap.To, u.err)
}

// Unwrap hides the server's error, which would count towards a lack of progress.
func (u *undecodable) Unwrap() error {
	return &delivery.RestartError{Reason: delivery.ReasonGap, Text: u.err.Error()}
}

// streamError classifies an error with which the server has ended the stream.
func (x *session) streamError(err error) error {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	recoverable := x.recoversFromTable()
	skip := func(cause string, to pglogrepl.LSN) error {
		return &undecodable{state.Gap{Cause: cause, To: to}, x.origin.serverStarted, err}
	}
	switch {
	case !ok:
	case pg.Code == "22021" || pg.Code == "22P05":
		to := x.origin.walEnd
		if x.tracker.InTransaction() {
			to = x.txn.begin.FinalLSN + 1 // inside the commit record: skips this transaction only
		}
		if recoverable {
			return skip(CauseEncoding, to)
		}
		return &postgres.ModeError{
			Cause:  CauseEncoding,
			Reason: fmt.Sprintf("slot %q holds a row with text that cannot be converted to UTF-8", x.outbox.Names.Slot()),
			Remedy: fmt.Sprintf("%s --to %v skips its transaction and all other unpublished events before that LSN: "+
				"then find the skipped rows with %s, and publish them with %s",
				x.outbox.Command("slot advance"), to, x.outbox.Command("audit"), x.outbox.Command("replay")),
			Err: err,
		}
	case pg.Code == "42704" && recoverable && x.source.fallback: // the publication did not exist at that LSN
		return skip(causePublication, x.source.setup.publishedAt)
	}
	return fmt.Errorf("stream: %w", err)
}

// drainBefore publishes and settles the events before the undecodable WAL. Only if that succeeds
// may the next session advance the slot past it.
func (x *session) drainBefore(u *undecodable) error {
	err := x.drain(drainTimeout)
	u.gap.From = x.tracker.Confirmable()
	if x.tracker.InFlight() == 0 && x.tracker.Unsettled() == 0 && u.gap.From < u.gap.To {
		x.source.next.undecodable = u
	}
	return errors.Join(u, err)
}

// skipUndecodable advances the slot past the range at which the previous session failed.
func (x *startup) skipUndecodable(ctx context.Context, w slot.Status) error {
	u := x.source.next.undecodable
	x.source.next.undecodable = nil
	if u == nil || w.ConfirmedFlush >= u.gap.To {
		return nil
	}
	started, _, err := postgres.StartTimeAndLSN(ctx, x.sql)
	if err != nil || !started.Equal(u.started) {
		return err
	}
	x.gap, err = x.source.openGap(ctx, x.sql, x.info, u.gap)
	if err != nil {
		return err
	}
	return slot.Apply(ctx, x.sql, x.log, slot.Change{
		Slot:      x.outbox.Names.Slot(),
		Owner:     x.source.slots.Owner(),
		AdvanceTo: u.gap.To,
		Reason:    u.err.Error(),
		Grace:     walsenderGrace,
	})
}
