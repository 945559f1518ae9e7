package replication

import (
	"context"
	"fmt"
	"slices"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/settle"
)

// settleBatch marks or deletes the rows of a batch, and writes its dead letters. The order of its steps matters:
//
//  1. The checks that read the rows come first, because settling changes or deletes them.
//  2. walrelay_state shows the rows as published before they are settled, so that no later stream resends a settled row.
//     The rows after an unwritten dead letter are an exception, because the position cannot pass that.
//  3. The tracker gets the outcomes only after their commit, because it then lets the LSN be confirmed.
//  4. If the application has deleted a row, that is stored before the loop approves the LSN. After that, no stream would see the row again.
func (st *settling) settleBatch(ctx context.Context, pass *settlePass) error {
	st.beginBatch(len(pass.batch))
	if err := st.checkBatch(ctx, pass.batch); err != nil {
		return err
	}

	last := pass.batch[len(pass.batch)-1].Token
	if err := st.recordPublished(ctx, last); err != nil {
		return err
	}
	if err := st.recordDeleted(ctx, pass.batch); err != nil {
		return err
	}

	if err := st.changeRows(ctx, pass); err != nil {
		return err
	}
	abandoned := st.abandonInvisible(pass.batch, pass.outcomes)
	settled, err := st.applyOutcomes(pass.batch, pass.outcomes)
	if err != nil {
		return err
	}

	if err := st.watcher.StoreDeletes(ctx, st.sql); err != nil {
		return err
	}
	if st.deps.DeadLetters.Buffer.Stale() {
		st.overlap.StopResending()
		return delivery.ErrBlockedKeysStale // restart now, or rows would be blocked by a dead letter that no longer exists
	}

	pass.after = last
	pass.leftRows = pass.leftRows || settled < len(pass.batch)
	if settled > 0 {
		pass.backoff = retryMin
	}
	if abandoned { // those rows must not defer the later ones of their keys
		pass.settler.Reset()
		pass.after = 0
	}
	return nil
}

func (st *settling) checkBatch(ctx context.Context, batch []checkpoint.Pending) error {
	if st.newColumns.Load() && hasDeadLetters(batch) {
		return delivery.ErrColumnsChanged // a dead letter copies only the columns that the session knows
	}

	if err := st.compareSample(ctx); err != nil {
		return err
	}
	return st.reportSharedIDs(ctx, batch)
}

func hasDeadLetters(rows []checkpoint.Pending) bool {
	return slices.ContainsFunc(rows, func(p checkpoint.Pending) bool { return p.DeadLettered })
}

// changeRows runs the statements of a batch, and sets pass.outcomes.
func (st *settling) changeRows(ctx context.Context, pass *settlePass) error {
	err := st.runBatch(ctx, pass.batch, func() (err error) {
		limit, done := postgres.WithTimeout(ctx)
		defer done()
		pass.outcomes, err = pass.settler.Settle(limit, pass.batch, pass.outcomes[:0])
		return err
	})
	if err != nil {
		return fmt.Errorf("mark or delete %d published rows: %w", len(pass.batch), err)
	}
	if slices.Contains(pass.outcomes, settle.Removed) { // a missing row may mean that the id sequence was restarted
		return st.ids.observe(ctx, st.sql)
	}
	return nil
}

// needsNoChange is the outcome for a row that counts as settled, although no statement has changed it.
const needsNoChange = settle.Marked

// abandonInvisible counts as settled the inherited rows whose commits PostgreSQL may have lost, and
// reports whether there were any. settleList could not tell them from locked rows, if the table or
// an earlier row of their key was locked or not visible.
func (st *settling) abandonInvisible(pending []checkpoint.Pending, outcomes []settle.Outcome) (abandoned bool) {
	if st.resume.awaitsCommits {
		return false
	}

	inherited := uint64(len(st.resume.record.Unsettled)) // they have the first tokens
	for i := 0; i < len(pending) && pending[i].Token <= inherited; i++ {
		if outcomes[i] == settle.Invisible {
			outcomes[i] = needsNoChange
			abandoned = true
		}
	}
	return abandoned
}

// applyOutcomes passes the outcomes to the tracker and returns the number of settled rows.
func (st *settling) applyOutcomes(pending []checkpoint.Pending, outcomes []settle.Outcome) (settled int, err error) {
	firstLive := st.firstLive.Load()
	deleted := false
	for i, p := range pending {
		if outcomes[i] == settle.RowGone && !st.mayHaltAt(p) {
			continue
		}
		live := firstLive != 0 && p.Token >= firstLive
		if outcomes[i] == settle.Removed && st.blamesApplication(live) {
			deleted = true
			st.memory.Outcomes.WarnOfRemoved(p.Row) // Handle omits a row that predates the session
		}

		done, err := st.memory.Outcomes.Handle(p, outcomes[i], live)
		if err != nil {
			return settled, err
		}
		if !done {
			st.resolveIfDeadLettered(p)
			continue
		}

		if err := st.tracker.Settled(p.Token); err != nil {
			return settled, err
		}
		settled++
	}

	st.source.lifecycle.ObserveDeletes(deleted)
	st.deps.Metrics.Settled.Add(float64(settled))
	return settled, nil
}

// mayHaltAt reports whether all earlier rows are settled. The error of a halt advises advancing the slot past the row,
// which would skip those rows too, or leave them pending.
func (st *settling) mayHaltAt(p checkpoint.Pending) bool {
	if oldest, _ := st.tracker.Oldest(); oldest != p.Row {
		return false
	}
	first := st.tracker.Pending(nil, 1)
	return len(first) == 0 || first[0].Token >= p.Token
}

// blamesApplication reports whether a missing row shows that the application deletes rows. Unless the row is live, that is,
// newer than this session, an earlier session may have deleted it, or it may have vanished with its table.
func (st *settling) blamesApplication(live bool) bool {
	otherCause := st.source.deletes() || st.replaced.Load()
	return live || !otherCause
}

// resolveIfDeadLettered lets the published position pass a locked row whose dead letter is written. A new session ignores
// the position of a dead letter that is older than the stored progress, so that progress has to cover it.
func (st *settling) resolveIfDeadLettered(p checkpoint.Pending) {
	if p.DeadLettered && st.defersSettling() && !st.deps.DeadLetters.Buffer.Contains(p.Row) {
		st.tracker.DeadLetterWritten(p.Token)
	}
}
