package replication

import (
	"context"
	"fmt"
	"slices"

	"walrelay/checkpoint"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/engine/delivery"
)

// settleBatch marks or deletes the rows of a batch, and writes its dead letters. The order of its steps matters:
//
//  1. The checks that read the rows come first, because settling changes or deletes them.
//  2. walrelay_state shows the rows as published before they are settled, so that no later stream resends a settled row.
//     The rows after an unwritten dead letter are an exception, because the position cannot pass that.
//  3. The tracker gets the outcomes only after their commit, because it then lets the LSN be confirmed.
//  4. If the application has deleted a row, that is stored before the loop approves the LSN. After that, no stream would see the row again.
func (x *settling) settleBatch(ctx context.Context, pass *settlePass) error {
	x.beginBatch(len(pass.batch))
	if err := x.checkBatch(ctx, pass.batch); err != nil {
		return err
	}

	last := pass.batch[len(pass.batch)-1].Token
	if err := x.recordPublished(ctx, last); err != nil {
		return err
	}
	if err := x.recordDeleted(ctx, pass.batch); err != nil {
		return err
	}

	if err := x.changeRows(ctx, pass); err != nil {
		return err
	}
	abandoned := x.abandonInvisible(pass.batch, pass.outcomes)
	settled, err := x.applyOutcomes(pass.batch, pass.outcomes)
	if err != nil {
		return err
	}

	if err := x.watcher.StoreDeletes(ctx, x.sql); err != nil {
		return err
	}
	if x.shared.DeadLetters.Buffer.Stale() {
		x.overlap.StopResending()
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

func (x *settling) checkBatch(ctx context.Context, batch []checkpoint.Pending) error {
	if x.newColumns.Load() && hasDeadLetters(batch) {
		return delivery.ErrColumnsChanged // a dead letter copies only the columns that the session knows
	}
	if err := x.updates.compare(ctx, x.sql, x.source, x.info); err != nil {
		return err
	}
	return x.reportSharedIDs(ctx, batch)
}

func hasDeadLetters(rows []checkpoint.Pending) bool {
	return slices.ContainsFunc(rows, func(p checkpoint.Pending) bool { return p.Parked })
}

// changeRows runs the statements of a batch, and sets pass.outcomes.
func (x *settling) changeRows(ctx context.Context, pass *settlePass) error {
	err := x.runBatch(ctx, pass.batch, func() (err error) {
		limit, done := postgres.WithTimeout(ctx)
		defer done()
		pass.outcomes, err = pass.settler.Settle(limit, pass.batch, pass.outcomes[:0])
		return err
	})
	if err != nil {
		return fmt.Errorf("mark or delete %d published rows: %w", len(pass.batch), err)
	}
	if slices.Contains(pass.outcomes, checkpoint.Removed) { // a missing row may mean that the id sequence was restarted
		return x.ids.observe(ctx, x.sql)
	}
	return nil
}

// needsNoChange is the outcome for a row that counts as settled, although no statement has changed it.
const needsNoChange = checkpoint.Marked

// abandonInvisible counts as settled the inherited rows whose commits PostgreSQL may have lost, and
// reports whether there were any. settleList could not tell them from locked rows, if the table or
// an earlier row of their key was locked or not visible.
func (x *settling) abandonInvisible(pending []checkpoint.Pending, outcomes []checkpoint.Outcome) (abandoned bool) {
	if x.resume.awaitsCommits {
		return false
	}
	inherited := uint64(len(x.resume.record.Unsettled)) // they have the first tokens
	for i := 0; i < len(pending) && pending[i].Token <= inherited; i++ {
		if outcomes[i] == checkpoint.Invisible {
			outcomes[i] = needsNoChange
			abandoned = true
		}
	}
	return abandoned
}

// applyOutcomes passes the outcomes to the tracker and returns the number of settled rows.
func (x *settling) applyOutcomes(pending []checkpoint.Pending, outcomes []checkpoint.Outcome) (settled int, err error) {
	firstLive := x.firstLive.Load()
	deleted := false
	for i, p := range pending {
		if outcomes[i] == checkpoint.RowGone && !x.mayHaltAt(p) {
			continue
		}
		live := firstLive != 0 && p.Token >= firstLive
		if outcomes[i] == checkpoint.Removed && x.blamesApplication(live) {
			deleted = true
		}

		done, err := x.shared.HandleOutcome(p, outcomes[i], live)
		if err != nil {
			return settled, err
		}
		if !done {
			x.resolveIfDeadLettered(p)
			continue
		}
		if err := x.tracker.Settled(p.Token); err != nil {
			return settled, err
		}
		settled++
	}

	x.source.keeper.ObserveDeletes(deleted)
	x.shared.Metrics.Settled.Add(float64(settled))
	return settled, nil
}

// mayHaltAt reports whether all earlier rows are settled. The error of a halt advises advancing the slot past the row,
// which would skip those rows too, or leave them pending.
func (x *settling) mayHaltAt(p checkpoint.Pending) bool {
	if oldest, _ := x.tracker.Oldest(); oldest != p.Row {
		return false
	}
	first := x.tracker.Pending(nil, 1)
	return len(first) == 0 || first[0].Token >= p.Token
}

// blamesApplication reports whether a missing row shows that the application deletes rows. Unless the row is live, that is,
// newer than this session, an earlier session may have deleted it, or it may have vanished with its table.
func (x *settling) blamesApplication(live bool) bool {
	otherCause := x.source.deletes() || x.replaced.Load()
	return live || !otherCause
}

// resolveIfDeadLettered lets the published position pass a locked row whose dead letter is written. A new session ignores
// the position of a dead letter that is older than the stored progress, so that progress has to cover it.
func (x *settling) resolveIfDeadLettered(p checkpoint.Pending) {
	if p.Parked && x.defersSettling() && !x.shared.DeadLetters.Buffer.Contains(p.Row) {
		x.tracker.DeadLetterWritten(p.Token)
	}
}
