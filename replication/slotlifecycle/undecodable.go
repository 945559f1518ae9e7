package slotlifecycle

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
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

// Skipper advances the slot past undecodable WAL. It needs no lock, because one session runs at a time.
type Skipper struct {
	slots   *slot.Manager
	deletes *Deletes
	gaps    *Gaps
	mayPoll bool

	next        *Undecodable  // WAL for the next session to skip
	publishedAt pglogrepl.LSN // an LSN from which the publication is known to include the table
}

// Skip lets the next session advance the slot past u. All earlier events must be published and settled.
func (sk *Skipper) Skip(u *Undecodable) { sk.next = u }

// PublicationStart returns an LSN from which the publication is known to include the table, or 0. Only
// a relay that may poll is allowed to skip the WAL before it.
func (sk *Skipper) PublicationStart() (at pglogrepl.LSN, maySkip bool) {
	return sk.publishedAt, sk.mayPoll
}

// observePublication tracks the first LSN at which the publication was seen to include the table.
func (sk *Skipper) observePublication(status slot.Status) {
	if !status.Publishes() {
		sk.publishedAt = 0
	} else if sk.publishedAt <= status.ConfirmedFlush || sk.publishedAt > status.Current {
		sk.publishedAt = status.Current
	}
}

// advance moves the slot past the range at which the previous session failed, if the
// table can supply its events. It then sets gap to that range.
func (sk *Skipper) advance(ctx context.Context, conn *pgx.Conn, info table.Info, status slot.Status, gap *state.Gap) error {
	u := sk.next
	sk.next = nil
	if u == nil || status.ConfirmedFlush >= u.Gap.To {
		return nil
	}

	if err := sk.deletes.load(ctx, conn); err != nil {
		return err
	}
	if sk.deletes.WALOnly() {
		return nil // this session fails at the same WAL, and leaves the decision to an operator
	}

	started, _, err := postgres.StartTimeAndLSN(ctx, conn)
	if err != nil {
		return err
	}
	if !started.Equal(u.ServerStarted) {
		return nil
	}

	*gap, err = sk.gaps.open(ctx, conn, info, u.Gap)
	if err != nil {
		return err
	}

	return slot.Apply(ctx, conn, sk.slots.Log, slot.Change{
		Slot:      sk.slots.Names.Slot(),
		Owner:     sk.slots.Owner(),
		AdvanceTo: u.Gap.To,
		Reason:    u.Err.Error(),
		Grace:     walsenderGrace,
	})
}
