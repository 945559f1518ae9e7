package state

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/postgres/table"
)

// Gap is a range of WAL that the stream did not deliver.
type Gap struct {
	Cause string        `json:"cause"`
	From  pglogrepl.LSN `json:"from"` // 0 if unknown
	To    pglogrepl.LSN `json:"to"`   // provisional while Open
	At    time.Time     `json:"at"`
	Open  bool          `json:"open"` // streaming has not resumed

	// WALOnly is set if the missed events cannot be recovered from the table: with
	// RELAY_AFTER_PUBLISH=keep, or if the application is known to delete its rows.
	WALOnly bool `json:"wal_only"`

	// Recovered is set once walrelay slot recover has listed the missed rows for publishing.
	Recovered bool `json:"recovered,omitempty"`
}

// Values of Gap.Cause.
const (
	CauseSlotGone    = "slot_gone"
	CauseSlotLost    = "slot_lost"
	CauseSlotMoved   = "slot_moved"   // someone else recreated or advanced the slot
	CausePublication = "publication"  // the publication did not include the table, or a child of it
	CausePolled      = "polled"       // the stream skipped rows without proof that polling had published them
	CauseRetainedWAL = "retained_wal" // the disk guard dropped the slot
	CauseEncoding    = "encoding"     // the slot was advanced past text that cannot be converted to UTF-8
	CauseDeleted     = "deleted"      // the application deleted rows before a poll read them
)

// Recovery returns "table" if the missed events can be published from the table, and otherwise
// "incomplete". Logs, metrics and the status report this value as "recovery".
func (g Gap) Recovery() string {
	if g.Unrecovered() {
		return "incomplete"
	}
	return "table"
}

// Unrecovered reports whether the gap may have missed events that only the WAL had, and walrelay slot
// recover has not dealt with it.
func (g Gap) Unrecovered() bool { return g.WALOnly && !g.Recovered }

// LostSlot reports whether the gap arose because the slot was dropped by someone else or invalidated.
func (g Gap) LostSlot() bool { return g.Cause == CauseSlotGone || g.Cause == CauseSlotLost }

// Summary describes a gap from which the table cannot recover.
func (g Gap) Summary() string {
	if g.Cause == CauseDeleted {
		return "Events are lost: the application deleted their rows before a poll read them"
	}
	return fmt.Sprintf("Events may be missing: the WAL from %v to %v was not delivered (%s)", g.From, g.To, g.Cause)
}

// Remedy tells the operator what to do about the gap.
func (g Gap) Remedy(p table.Program) string {
	if g.Cause == CauseDeleted {
		return "set RELAY_MODE=wal, which gives every table a slot, and resend the events"
	}

	if g.WALOnly {
		return "with RELAY_AFTER_PUBLISH=keep, stop the relays and run " + p.Command("slot recover") +
			" (docs/advanced/without-marks.md#recovery-with-keep); " +
			"with mark, find missing events with " + p.Command("audit") + " and publish them with " + p.Command("replay") + "; " +
			"the application must resend logical messages, and events whose rows it deleted"
	}
	return "none, unless the application deletes rows before they are published: pending rows are published from the table"
}

// GapStore keeps the last Gap in gapRow, as JSON. SlotStore.Read returns it.
type GapStore struct{ store }

// GapOf returns the GapStore of an outbox.
func GapOf(o *table.Outbox) GapStore { return GapStore{store{o}} }

// Write replaces the last gap.
func (st GapStore) Write(ctx context.Context, conn *pgx.Conn, info table.Info, g Gap) error {
	return st.writeJSON(ctx, conn, info, gapRow, g)
}
