package simulation

import (
	"cmp"
	"fmt"
	"time"

	"walrelay/test/pgfake"
)

// DropSlot terminates the walsender and drops the slot.
type DropSlot struct{}

func (a DropSlot) String() string { return "the slot is dropped" }

func (a DropSlot) do(w *world) {
	w.openFirstGap()
	Terminate{Replication: true}.do(w)
	w.later(time.Millisecond, func() { w.pg.DropSlot(w.firstSlot()) })
}

// ReplaceSlot drops the slot and creates one at the end of the WAL, as failover tools do.
type ReplaceSlot struct {
	Name string // if set, the new slot has this name and all relays are restarted with it
}

func (a ReplaceSlot) String() string { return "the slot is replaced with a new one " + a.Name }

func (a ReplaceSlot) do(w *world) {
	w.openGap(0)
	Terminate{Replication: true}.do(w)
	w.later(time.Millisecond, func() {
		name := cmp.Or(a.Name, w.slot())
		skipped := w.unconfirmed()
		if _, exists := w.pg.Slot(w.shards()[0].Name(name)); exists && name != w.slot() || !w.dropSlots() {
			return
		}

		Rename{Slot: name}.do(w)
		if !w.pg.HasSlotRecord() {
			for _, e := range skipped {
				w.mark(e.row.EventID, func(m *marks) { m.beforeSlot = true })
				w.forget(e.row.EventID, forgottenWithSlot)
			}
		}
		if a.Name != "" {
			for i := range w.replicas {
				Kill{Relay: i}.do(w)
			}
		}
	})
}

// LoseSlot invalidates the slot, as exceeding max_slot_wal_keep_size does.
type LoseSlot struct{}

func (a LoseSlot) String() string { return "the slot is lost" }

func (a LoseSlot) do(w *world) {
	w.openFirstGap()
	w.pg.InvalidateSlot(w.firstSlot(), "wal_removed")
}

// LowDisk reports a safe_wal_size below a tenth of max_slot_wal_keep_size.
type LowDisk struct{ For time.Duration }

func (a LowDisk) String() string {
	return fmt.Sprintf("slots are about to be lost for %v", a.For)
}

func (a LowDisk) do(w *world) {
	w.threatenGap(a.For)
	left := int64(1 << 20)
	w.pg.Change(func(c *pgfake.Catalog) { c.SafeWALSize, c.KeepSize = &left, 1<<30 })
	w.later(a.For, func() { w.pg.Change(func(c *pgfake.Catalog) { c.SafeWALSize, c.KeepSize = nil, 0 }) })
}

// WALBurst writes more unrelated WAL than the slot may retain. It stays retained until the next
// running-transactions record.
type WALBurst struct{ For time.Duration }

func (a WALBurst) String() string {
	return fmt.Sprintf("the server writes more WAL than a slot may keep, and logs running transactions %v later", a.For)
}

func (a WALBurst) do(w *world) {
	w.threatenGap(a.For)
	w.pg.Noise(int(w.plan.Setup.maxRetained()) * 5 / 4)
	w.later(a.For, w.pg.RunningXacts)
}

// Unpublish temporarily removes the table from the publication.
type Unpublish struct{ For time.Duration }

func (a Unpublish) String() string {
	return fmt.Sprintf("the table is out of the publication for %v", a.For)
}

func (a Unpublish) do(w *world) {
	w.openGap(a.For)
	w.pg.Publish(false)
	w.later(a.For, func() { w.pg.Publish(true) })
}

// Unmark clears published_at to have rows published again.
type Unmark struct{ Rows int }

func (a Unmark) String() string {
	return fmt.Sprintf("somebody sets published_at of %d rows to NULL", a.Rows)
}

func (a Unmark) do(w *world) {
	for _, id := range w.someRows(a.Rows) {
		st, ok := w.pg.Row(id)
		if !ok || !st.Row.PublishedAt.IsZero() { // the checker expects no event for a row inserted as published
			continue
		}
		if !st.Marked.IsZero() {
			w.forget(st.Row.EventID, forgottenByReset)
		}
		w.pg.MarkRow(id, time.Time{})
	}
}

// Rename configures future relays with another publication or a newly created slot.
type Rename struct{ Slot, Publication string } // empty: unchanged

func (a Rename) String() string {
	return fmt.Sprintf("relays that start from now on use slot %q and publication %q (empty: as before)", a.Slot, a.Publication)
}

func (a Rename) do(w *world) {
	now := *w.names.Load()
	if a.Publication != "" {
		now.publication = a.Publication
	}
	if a.Slot != "" {
		w.createSlots(a.Slot)
		now.slot = a.Slot
	}
	w.names.Store(&now)
}
