package delivery

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/store/deadletter"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
)

// Carried is what one session leaves to the next, in either mode. It is valid only while no other relay leads in between.
// Such a relay publishes the pending rows again, and may fail halfway. If this relay then settled the rest without publishing
// them, the last record of a key would be an older event.
//
// Sessions run one at a time, so it needs no lock.
type Carried struct {
	Unsettled []checkpoint.Pending // rows that were published from the table, and could not be settled
	Table     uint32               // the OID of their table
	LeftAt    time.Time            // when their publisher ended

	Missed []string // ids of pending rows that the stream never delivered

	Routed    deadletter.Horizon // older dead letters have this relay's topics and keys
	Remainder bool               // a background release has left its last dead letters to the next session

	ToPolling bool // this relay is changing to polling, so it may have stored that phase itself

	Stream StreamClaim
}

// StreamClaim is this relay's entry in the progress of walrelay_state. It is zero unless the relay has streamed since it last polled.
type StreamClaim struct {
	Process state.Process
	Name    string // of the stream

	// Superseded means that another relay has led since the last stream, whose list of published rows is therefore void.
	Superseded bool
}

// Forget is the response to any sign that another relay may have led. Exactly-once restores the rows from its checkpoint.
//
// Such a sign can follow every restart: the lock of a closed connection lasts a moment longer, or a standby is quicker to take it.
// Forget therefore keeps the work that a session has restarted for, which is harmless if it is outdated, and the claim, which Admit verifies.
func (c *Carried) Forget() { *c = Carried{Missed: c.Missed, Remainder: c.Remainder, Stream: c.Stream} }

// verifyClaim forgets, and ends the claim, if walrelay_state shows that another relay has streamed or polled since this one streamed.
func (c *Carried) verifyClaim(ctx context.Context, conn *pgx.Conn, t state.Table, v table.Info) error {
	if c.Stream.Process == "" {
		return nil
	}
	progress, err := t.ReadProgress(ctx, conn, v, c.Stream.Name)
	if err != nil {
		return err
	}
	stored, err := t.Read(ctx, conn, v)
	if err != nil {
		return err
	}
	if progress.Process != c.Stream.Process || stored.Phase == state.Polling && !c.ToPolling {
		c.Forget()
		c.Stream = StreamClaim{Superseded: true}
	}
	return nil
}
