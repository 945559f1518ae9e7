// Package slotlifecycle owns the replication slot of an outbox. It creates, guards and replaces the slot,
// reports the WAL that the slot fails to deliver, and hands the table over between polling and
// streaming. Package replication only reads from the slot that it is given. Users may not rely on this package.
//
// A streaming session gets a [Start] from the [Controller], which carries out the result of [Plan], and
// keeps a [Watcher] and an [Overlap] while it streams. These use the parts that last for the process:
//
//   - provisioner creates and drops the slot.
//   - publication creates and checks the publication. A new check of it goes in publication.check.
//   - [DiskGuard] limits the retained WAL, and replaces a lost slot. Before it drops one, slotSearch looks
//     for the only copy of an event. A [GuardLoop] runs it while no session streams.
//   - [Gaps] reports and stores the WAL that the stream misses, and gapDetector finds it before a session.
//   - [Skipper] advances the slot past undecodable WAL.
//   - [Deletes], [Crashes], [Polled] and [LastKnown] remember the application's deletes, the server's
//     crashes, the polled rows and the slot's last status.
//
// # The handover
//
// The handover from polling to streaming maintains one invariant: every row is either visible in a
// snapshot S and published from the table, or invisible in S and contained in the slot.
//
//  1. While the table is polled, [Controller.Prepare] creates the slot and waits for all running write
//     transactions. One of them may have committed before the slot's start and still be invisible,
//     waiting for a synchronous standby.
//  2. The poller releases the advisory lock, and the session takes it on its replication connection.
//  3. [Controller.Start] stores the phase "copying". [Start.PendingRows] takes S and returns its pending
//     rows, which the caller publishes and settles (marks as published or deletes).
//  4. [Start.Copied] stores the phase "streaming", S, and an LSN after every commit visible in S. The
//     stream skips those commits, except rows that were deleted before they were polled ([Overlap]).
//
// # Phases
//
// The phase is stored in walrelay_state, and only the holder of the advisory lock changes it. The
// last column describes what the next leader does if the relay crashes in that phase.
//
//	Phase      Meaning                  Changes to                     After a crash
//	---------  -----------------------  -----------------------------  -------------------------------
//	(none)     The table has never had  polling, to publish existing   This is a first start again. A
//	           a leader.                rows first; streaming, if the  slot that it finds is adopted,
//	                                    slot exists, or no existing    and only the reconciliation
//	                                    row is to be polled.           scan finds older pending rows.
//
//	polling    The table shows which    copying, after step 1;         Polling continues. Step 1 is
//	           rows remain. A slot may  streaming, if RELAY_MODE=wal   repeated, because its result is
//	           lack pending rows, and   creates a slot while no row    only in memory.
//	           may hold polled ones.    is pending.
//
//	copying    The slot has every row   streaming, in step 4;          Step 3 is repeated with a new
//	           that a new snapshot      polling, after a gap or if     snapshot. Rows that were not
//	           does not see.            too many rows are pending.     settled are still pending.
//
//	streaming  The slot has every       polling, after a gap, in a     The stream resumes at the
//	           pending row that is not  fallback, or if a replacement  slot's confirmed LSN, and skips
//	           visible in S.            table has pending rows.        the commits visible in S.
//
// A gap is stored as open before a lost slot is recreated or advanced, and is closed only when a
// session adopts the slot. A crash in between therefore cannot make the new slot pass for a complete
// one. The disk guard works the other way round: it drops the slot first, and then stores the gap. After
// a crash in between, the next leader finds the slot's record without a slot, and reports the gap.
//
// Without walrelay_state there are no phases and no handover: the relay streams from the slot that it
// finds, creates one only if no row is to be published from the table, and only logs a gap.
package slotlifecycle
