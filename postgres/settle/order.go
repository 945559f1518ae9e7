package settle

import (
	"context"
	"math"
	"slices"

	"walrelay/checkpoint"
)

// After a crash, a relay that reads the table publishes every pending row again. If a newer row
// of a key were settled while an older one is not, only the older one would be redelivered, and a
// compacted topic would keep it. So the rows of a key are settled in the order of publication: a
// row that is locked or not visible yet defers the later rows of its key. Other keys are settled.

// ordered reports whether any of the rows must be settled in order.
func ordered(rows []checkpoint.Pending) bool {
	return slices.ContainsFunc(rows, func(p checkpoint.Pending) bool { return p.Key != 0 })
}

// untried is the outcome of a row that may still be settled in this call. Settle never returns it.
const untried Outcome = math.MaxUint8

// retried reports whether the caller has to pass the row to Settle again.
func (o Outcome) retried() bool { return o == Locked || o == Invisible }

// settleInOrder settles each row unless an earlier row with the same record key stays unsettled.
func (s *Settler) settleInOrder(ctx context.Context, rows []checkpoint.Pending, out []Outcome) error {
	if _, waiting := s.deadLetters.Counts(); waiting == 0 && len(s.oldest) == 0 {
		// The common case takes one statement.
		settled, err := s.settleRange(ctx, rows)
		if err != nil {
			return err
		}
		if settled {
			setAll(out, Touched)
			return nil
		}

		if err := s.run(ctx, rows, out, ordered(rows)); err != nil {
			return err
		}
		if !slices.Contains(out, untried) {
			return nil
		}
	}

	queued, due := s.deadLetters.lookup(rows)
	var retries, published []int
	for i, p := range rows {
		_, deadLetter := queued[i]
		switch oldest, blocked := s.oldest[p.Key]; {
		case blocked && oldest != p.Row:
			out[i] = Locked
		case deadLetter:
			delete(s.oldest, p.Key)
		case blocked:
			delete(s.oldest, p.Key)
			retries = append(retries, i)
		default:
			published = append(published, i)
		}
	}

	// Rows that an earlier call could not settle may still be locked. Retry them on their own
	// first, so that the later rows of their keys are not locked in vain.
	if err := s.runSubset(ctx, rows, out, retries, false); err != nil {
		return err
	}

	for tried := math.MaxInt; ; tried = len(published) {
		deferLaterRows(rows, out)
		published = slices.DeleteFunc(published, func(i int) bool { return out[i] != untried })
		if len(published) == 0 {
			break
		}
		if len(published) == tried { // no progress: a trigger suppresses the UPDATE or DELETE
			return nil
		}

		if err := s.runSubset(ctx, rows, out, published, ordered(rows)); err != nil {
			return err
		}
	}

	// Write a dead letter only after the older rows of its key are settled. If such a row were
	// still pending after a crash, the dead letter would block it, which reverses their order.
	if deferred := slices.IndexFunc(due, func(i int) bool { return out[i] != untried }); deferred >= 0 {
		due = due[:deferred]
	}

	if len(due) == 0 {
		return nil
	}

	return s.writeDeadLetters(ctx, rows, out, queued, due)
}

// runSubset runs the settle statement for the rows with these indexes.
func (s *Settler) runSubset(ctx context.Context, rows []checkpoint.Pending, out []Outcome, indexes []int, allOrNone bool) error {
	if len(indexes) == 0 {
		return nil
	}

	subset := make([]checkpoint.Pending, len(indexes))
	outcomes := make([]Outcome, len(indexes))
	for k, i := range indexes {
		subset[k] = rows[i]
	}

	err := s.run(ctx, subset, outcomes, allOrNone)
	for k, i := range indexes {
		out[i] = outcomes[k]
	}

	return err
}

// deferLaterRows reports as Locked each untried row that follows an unsettled row of its key.
func deferLaterRows(rows []checkpoint.Pending, out []Outcome) {
	blocked := make(map[checkpoint.KeyHash]bool)
	for i, p := range rows {
		switch {
		case out[i].retried() && p.Key != 0:
			blocked[p.Key] = true
		case out[i] == untried && blocked[p.Key]:
			out[i] = Locked
		}
	}
}

// recordUnsettled finalises the outcomes and records the oldest unsettled row of each key.
func (s *Settler) recordUnsettled(rows []checkpoint.Pending, out []Outcome) {
	for i := range rows {
		if out[i] == untried {
			out[i] = Locked
		}
		if p := &rows[i]; out[i].retried() && p.Key != 0 {
			if _, blocked := s.oldest[p.Key]; !blocked {
				s.oldest[p.Key] = p.Row
			}
		}
	}
}

// Reset forgets the unsettled rows that defer later rows of their keys. Call it before passing all
// remaining rows to Settle again: a row that is never retried would block its key forever.
func (s *Settler) Reset() { clear(s.oldest) }
