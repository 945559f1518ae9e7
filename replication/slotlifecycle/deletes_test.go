package slotlifecycle

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/test/pgfake"
)

func (r *rig) recordSlot(t *testing.T, deletedAt int64) {
	t.Helper()
	r.server.CreateSlot(slotName)
	created, _ := r.server.Slot(slotName)
	record := state.SlotRecord{Slot: slotName, Confirmed: created.ConfirmedFlushLSN, DeletedAt: deletedAt}
	_, err := state.SlotOf(r.deps.Outbox).Write(t.Context(), r.sql, r.info, record)
	must(t, err)
}

// A new leader can reach the disk guard before any session has read the slot's record, for example while it is paused.
func TestDiskGuardRecallsTheDeletesThatAnotherRelayHasSeen(t *testing.T) {
	for name, guard := range map[string]func(*Controller, context.Context) error{
		"fallback":         func(ctl *Controller, ctx context.Context) error { return ctl.Guard.Abandon(ctx) },
		"handover":         (*Controller).Prepare,
		"without the lock": func(ctl *Controller, ctx context.Context) error { return ctl.Guard.enforceIfNoLeader(ctx) },
		"periodic":         func(ctl *Controller, ctx context.Context) error { _, err := ctl.Guard.enforce(ctx); return err },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRig(t, "")
				r.recordSlot(t, time.Now().Unix())
				before, _ := r.server.Slot(slotName)
				r.server.Noise(2 << 20)
				r.server.Flush()
				must(t, guard(r.Controller, t.Context()))
				if after, exists := r.server.Slot(slotName); !exists || after.ConfirmedFlushLSN != before.ConfirmedFlushLSN {
					t.Errorf("the slot was dropped or replaced: %+v", after)
				}
			})
		})
	}
}

func TestDeletesThatAPollHasSeenAreStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "")
		r.recordSlot(t, 0)
		r.Deletes.Observe(true)
		_, err := r.Guard.enforce(t.Context())
		must(t, err)
		if record, _, err := state.SlotOf(r.deps.Outbox).Read(t.Context(), r.sql); err != nil || record.DeletedAt != time.Now().Unix() {
			t.Errorf("the record is %+v (%v), want the time of the delete", record, err)
		}
	})
}

func TestUndecodableWALIsSkippedOnlyIfTheTableHasItsEvents(t *testing.T) {
	for _, deletedAt := range []int64{0, 1} {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t, "")
			ctx := t.Context()
			r.recordSlot(t, deletedAt)
			r.server.Noise(1 << 10)
			r.server.Flush()
			w, err := r.slots.Status(ctx, r.sql)
			must(t, err)
			started, _, err := postgres.StartTimeAndLSN(ctx, r.sql)
			must(t, err)
			r.Skipper.Skip(&Undecodable{Gap: state.Gap{Cause: state.CauseEncoding, To: w.Current}, ServerStarted: started, Err: io.EOF})
			must(t, r.Skipper.advance(ctx, r.sql, r.info, w, new(state.Gap)))
			if after, _ := r.server.Slot(slotName); after.ConfirmedFlushLSN > w.ConfirmedFlush != (deletedAt == 0) {
				t.Errorf("with DeletedAt=%d, the slot went from %v to %v", deletedAt, w.ConfirmedFlush, after.ConfirmedFlushLSN)
			}
		})
	}
}

func TestDeletesDoNotExpireWhileTheSlotIsOverItsLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "")
		r.Deletes.seenAt.Store(time.Now().Add(-deletesMemory - time.Hour).Unix())
		r.LastKnown.status.Store(&slot.Status{Slot: true, Restart: 1, Current: 4 << 20})
		if r.Deletes.Observe(false); !r.Deletes.WALOnly() {
			t.Error("the deletes expired although the backlog may contain more")
		}

		r.LastKnown.status.Store(&slot.Status{Slot: true, Restart: 1, Current: 2})
		if r.Deletes.Observe(false); r.Deletes.WALOnly() {
			t.Error("the deletes did not expire after the relay had caught up")
		}
	})
}

func TestRecentDeletesDoNotExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "")
		r.Deletes.seenAt.Store(time.Now().Add(-deletesMemory + time.Hour).Unix())
		if r.Deletes.Observe(false); !r.Deletes.WALOnly() {
			t.Error("the deletes expired early")
		}
	})
}

func TestDiskGuardKeepsTheSlotIfItsRecordIsUnreadable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "")
		r.recordSlot(t, time.Now().Unix())
		r.server.Noise(2 << 20)
		r.server.Flush()
		w, err := r.slots.Status(t.Context(), r.sql)
		must(t, err)
		r.server.Handle(pgfake.Statement{Match: pgfake.Tagged("slot-read"), Run: func(*pgfake.Call) ([][]any, error) {
			return nil, &pgfake.Error{Code: "55P03", Message: "canceling statement due to lock timeout"}
		}})
		if drop, err := r.Guard.confirmDrop(t.Context(), r.sql, r.info, w); drop || err == nil {
			t.Errorf("confirmDrop = %v, %v; want false and an error", drop, err)
		}
	})
}

// Polling would publish newer events before those whose rows were deleted.
func TestRelayWaitsForTheSlotIfRowsAreDeleted(t *testing.T) {
	for _, deleted := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t, "")
			r.recordSlot(t, map[bool]int64{true: time.Now().Unix()}[deleted])
			if why, err := r.Guard.MustWait(t.Context()); err != nil || (why != "") != deleted {
				t.Errorf("with deletes=%v, MustWait = %q, %v", deleted, why, err)
			}
			r.server.Crash()
			if why, err := r.Guard.MustWait(t.Context()); err == nil || (why != "") != deleted {
				t.Errorf("with deletes=%v and no server, MustWait = %q, %v", deleted, why, err)
			}
		})
	}
}

func TestGapIsUnrecoveredIfAnotherRelayHasSeenDeletes(t *testing.T) {
	for _, deleted := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t, "")
			ctx := t.Context()
			r.recordSlot(t, map[bool]int64{true: time.Now().Unix()}[deleted])
			r.server.DropSlot(slotName)
			w, err := r.slots.Status(ctx, r.sql)
			must(t, err)
			_, _, err = r.detector.detect(ctx, r.sql, r.info, w, state.Streaming)
			must(t, err)
			if _, gap, err := state.SlotOf(r.deps.Outbox).Read(ctx, r.sql); err != nil || !gap.Open || gap.Unrecovered() != deleted {
				t.Errorf("with deletes=%v, the stored gap is %+v (%v)", deleted, gap, err)
			}
		})
	}
}

// A relay that never polls has no slot to drop, but each moment without a slot loses events.
func TestGuardRecreatesTheSlotPromptlyIfRowsAreDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "")
		r.Guard.mayPoll = false
		r.recordSlot(t, 0)
		r.Deletes.Observe(true)
		guard := r.Guard.BetweenSessions()
		guard.Until(t.Context(), func() bool { return true }) // the first check finds the slot intact
		r.server.DropSlot(slotName)
		ctx, done := context.WithTimeout(t.Context(), 2*time.Second)
		defer done()
		if !guard.Until(ctx, func() bool { _, exists := r.server.Slot(slotName); return exists }) {
			t.Error("there is no slot after 2 s")
		}
	})
}

func TestDiskGuardSearchesTheSlotForDeletedRows(t *testing.T) {
	for name, c := range map[string]struct {
		row   pgfake.Row
		setup func(*rig)
		keeps bool
	}{
		"pending":             {},
		"deleted":             {row: pgfake.Row{Deleted: true}, keeps: true},
		"ignored and deleted": {row: pgfake.Row{Deleted: true, PublishedAt: time.Now()}},
		"published and deleted": {row: pgfake.Row{Deleted: true}, setup: func(r *rig) {
			end, _ := r.server.LSN()
			r.LastKnown.settledLSN.Store(uint64(end))
		}},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t, "")
			r.recordSlot(t, 0)
			tx := r.server.Begin()
			tx.Insert(pgfake.Row{}, c.row, pgfake.Row{})
			tx.Commit()
			if c.setup != nil {
				c.setup(r)
			}
			r.server.Noise(2 << 20)
			r.server.Flush()

			must(t, r.Guard.Abandon(t.Context()))
			record, _, err := state.SlotOf(r.deps.Outbox).Read(t.Context(), r.sql)
			must(t, err)
			if _, kept := r.server.Slot(slotName); kept != c.keeps || (record.DeletedAt != 0) != c.keeps {
				t.Errorf("%s: the slot is kept: %v, and its record is %+v", name, kept, record)
			}
		})
	}
}

// failSearches puts the slot over its limit, and makes every search fail with that SQLSTATE. It returns their number.
func (r *rig) failSearches(t *testing.T, code string) *atomic.Int32 {
	r.recordSlot(t, 0)
	r.server.Noise(2 << 20)
	r.server.Flush()

	searches := new(atomic.Int32)
	r.server.Handle(pgfake.Statement{Match: pgfake.Tagged("peek"), Params: []uint32{pgtype.TextOID, pgtype.TextOID, pgtype.TextOID, pgtype.Int4OID},
		Run: func(*pgfake.Call) ([][]any, error) {
			searches.Add(1)
			return nil, &pgfake.Error{Code: code, Message: "refused"}
		}})
	return searches
}

func (r *rig) expectKeptSlot(t *testing.T, walOnly bool) {
	t.Helper()
	record, _, err := state.SlotOf(r.deps.Outbox).Read(t.Context(), r.sql)
	must(t, err)
	if _, kept := r.server.Slot(slotName); !kept || r.Deletes.WALOnly() != walOnly || (record.DeletedAt != 0) != walOnly {
		t.Fatalf("the slot is kept: %v, WALOnly is %v, and the record is %+v", kept, r.Deletes.WALOnly(), record)
	}
}

func TestDiskGuardGivesUpAFailingSearch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "")
		searches := r.failSearches(t, pgerrcode.OutOfMemory)
		for range 2 {
			if err := r.Guard.Abandon(t.Context()); !errors.Is(err, ErrSearchFailed) {
				t.Fatalf("a failed search returns %v", err)
			}
			r.expectKeptSlot(t, false)
		}

		for range 2 {
			must(t, r.Guard.Abandon(t.Context()))
			r.expectKeptSlot(t, true)
		}
		if n := searches.Load(); n != 3 {
			t.Errorf("the slot was searched %d times, want 3", n)
		}
	})
}

func TestBusySlotDoesNotUseUpTheSearches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "")
		r.failSearches(t, pgerrcode.LockNotAvailable)
		for range searchAttempts + 1 {
			if err := r.Guard.Abandon(t.Context()); err == nil || errors.Is(err, ErrSearchFailed) {
				t.Fatalf("a search that has to wait returns %v", err)
			}
		}
		r.expectKeptSlot(t, false)
	})
}

func TestDiskGuardKeepsThePauseAfterCrashes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "")
		searches := r.failSearches(t, pgerrcode.OutOfMemory)
		end, _ := r.server.LSN()
		r.Crashes.crashSeries = crashSeries{version: r.info.Version, furthest: end, count: crashLimit, retryAt: time.Now().Add(minCrashWait)}

		_, err := r.Guard.enforce(t.Context())
		must(t, err)
		r.expectKeptSlot(t, true)
		if err := r.CheckCrashes(t.Context()); err == nil || searches.Load() != 0 {
			t.Errorf("after %d searches, CheckCrashes returns %v; want no search, and the pause", searches.Load(), err)
		}

		time.Sleep(minCrashWait)
		must(t, r.CheckCrashes(t.Context()))
	})
}
