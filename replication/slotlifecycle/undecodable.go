package slotlifecycle

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"

	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
)

// Undecodable is a range of WAL at which PostgreSQL ends every stream with an error.
type Undecodable struct {
	Gap           state.Gap
	ServerStarted time.Time // start time of the server on which the LSNs are valid
	Err           error     // the server's error
}

func (u *Undecodable) Error() string {
	return fmt.Sprintf("PostgreSQL cannot decode the WAL before %v; its rows are published from the table: %v", u.Gap.To, u.Err)
}

// Unwrap hides the server's error, which would count towards a lack of progress.
func (u *Undecodable) Unwrap() error {
	return &delivery.RestartError{Reason: delivery.ReasonGap, Text: u.Err.Error()}
}

// Skip lets the next session advance the slot past u. All earlier events must be published and settled.
func (ctl *Controller) Skip(u *Undecodable) { ctl.undecodable = u }

// PublicationStart returns an LSN from which the publication is known to include the table, or 0. Only
// a relay that may poll is allowed to skip the WAL before it.
func (ctl *Controller) PublicationStart() (at pglogrepl.LSN, maySkip bool) {
	return ctl.setup.publishedAt, ctl.mayPoll
}

// observePublication tracks the first LSN at which the publication was seen to include the table.
func (ctl *Controller) observePublication(status slot.Status) {
	if !status.Publishes() {
		ctl.setup.publishedAt = 0
	} else if ctl.setup.publishedAt <= status.ConfirmedFlush || ctl.setup.publishedAt > status.Current {
		ctl.setup.publishedAt = status.Current
	}
}

// skipUndecodable advances the slot past the range at which the previous session failed, if the
// table can supply its events.
func (s *Start) skipUndecodable(ctx context.Context, status slot.Status) error {
	u := s.lifecycle.undecodable
	s.lifecycle.undecodable = nil
	if u == nil || status.ConfirmedFlush >= u.Gap.To {
		return nil
	}

	if err := s.lifecycle.recallDeletes(ctx, s.sql); err != nil {
		return err
	}
	if s.lifecycle.WALOnly() {
		return nil // this session fails at the same WAL, and leaves the decision to an operator
	}

	started, _, err := postgres.StartTimeAndLSN(ctx, s.sql)
	if err != nil {
		return err
	}
	if !started.Equal(u.ServerStarted) {
		return nil
	}

	s.gap, err = s.lifecycle.openGap(ctx, s.sql, s.info, u.Gap)
	if err != nil {
		return err
	}

	return slot.Apply(ctx, s.sql, s.log, slot.Change{
		Slot:      s.outbox.Names.Slot(),
		Owner:     s.lifecycle.slots.Owner(),
		AdvanceTo: u.Gap.To,
		Reason:    u.Err.Error(),
		Grace:     walsenderGrace,
	})
}
