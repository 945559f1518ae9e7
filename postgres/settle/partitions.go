package settle

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/statement"
)

// In a table that is partitioned by the creation time, the settle statement would lock every partition, and search it
// for every row. A second statement is therefore restricted to the days that the rows' hints name. A row that it finds
// has the same outcome as without the restriction. Only the unrestricted statement may report a row as absent.

// maxDays bounds the days of the second statement. It has to be planned again whenever they change, which for many
// partitions costs more than searching them.
const maxDays = 16

// dayRange is an inclusive range of days.
type dayRange struct{ first, last checkpoint.DayHint }

// daysOf returns the days that the rows span, and whether those are known and few.
func daysOf(rows []checkpoint.Pending) (days dayRange, few bool) {
	days = dayRange{rows[0].Day, rows[0].Day}
	for _, p := range rows {
		days.first = min(days.first, p.Day)
		days.last = max(days.last, p.Day)
	}
	return days, days.first != 0 && days.last-days.first < maxDays
}

// hintedStatement is the settle statement for the days of the latest batch.
type hintedStatement struct {
	days     dayRange
	prepared statement.Prepared
}

func (h *hintedStatement) close(ctx context.Context) error {
	prepared := h.prepared
	*h = hintedStatement{}
	return prepared.Close(ctx)
}

// usesHints is false with RequireUnique, whose check must see all partitions.
func (t Target) usesHints() bool { return t.PartitionedBy != "" && !t.RequireUnique }

// partRows is the number of rows from which planning another statement costs less than searching another partition for each.
const partRows = 256

// settleInParts is settleInOrder for consecutive parts of a batch, as long as each spans few days.
func (s *Settler) settleInParts(ctx context.Context, rows []checkpoint.Pending, out []Outcome) error {
	for s.usesHints() {
		n := firstPart(rows)
		if _, few := daysOf(rows[:n]); !few || n == len(rows) {
			break
		}

		if err := s.settleInOrder(ctx, rows[:n], out[:n]); err != nil {
			return err
		}
		s.recordUnsettled(rows[:n], out[:n])

		rows = rows[n:]
		out = out[n:]
	}
	return s.settleInOrder(ctx, rows, out)
}

// firstPart returns the index of the first row from partRows on that begins a new day, or the number of rows.
func firstPart(rows []checkpoint.Pending) int {
	seen := make(map[checkpoint.DayHint]bool)
	for i, p := range rows {
		if i >= partRows && !seen[p.Day] {
			return i
		}
		seen[p.Day] = true
	}
	return len(rows)
}

// run tries to settle the rows. With allOrNone, it settles none after an unsettled row of the same key, and may leave others untried.
func (s *Settler) run(ctx context.Context, rows []checkpoint.Pending, out []Outcome, allOrNone bool) error {
	days, few := daysOf(rows)
	if !s.usesHints() || !few {
		return s.exec(ctx, s.statement, rows, out, allOrNone)
	}

	if err := s.prepareHinted(ctx, days); err != nil {
		setAll(out, untried) // Settle reports a lock timeout only through the outcomes
		return err
	}
	if err := s.exec(ctx, s.hinted.prepared, rows, out, allOrNone); err != nil {
		return err
	}

	missed := missedRows(rows, out, allOrNone)
	if len(missed) == 0 {
		return nil
	}

	unhinted := slices.Clone(rows)
	for _, i := range missed {
		unhinted[i].Day = 0
	}
	return s.runSubset(ctx, unhinted, out, missed, allOrNone)
}

// missedRows returns the indexes of the rows that the hinted statement has not found. With allOrNone, that statement has then
// changed no row. The earlier rows of their keys are included in that case, so that a missed row cannot be settled before them.
func missedRows(rows []checkpoint.Pending, out []Outcome, allOrNone bool) (indexes []int) {
	keys := make(map[checkpoint.KeyHash]bool)
	for i, p := range slices.Backward(rows) {
		if out[i] == Removed || out[i] == Invisible || keys[p.Key] {
			indexes = append(indexes, i)
			keys[p.Key] = allOrNone && p.Key != 0
		}
	}

	slices.Reverse(indexes)
	return indexes
}

// prepareHinted replaces the hinted statement unless it is for these days.
func (s *Settler) prepareHinted(ctx context.Context, days dayRange) error {
	if days == s.hinted.days {
		return nil
	}

	if err := s.hinted.close(ctx); err != nil {
		return fmt.Errorf("deallocate the statement: %w", err)
	}

	target := s.Target
	target.daysSQL = " and " + s.inDaysSQL(days)
	prepared, err := statement.Prepare(ctx, s.conn, target.settleSQL(s.inputSQL(), "wanted", "", "$3"))
	if err != nil {
		return fmt.Errorf("prepare the statement: %w", err)
	}

	s.hinted = hintedStatement{days: days, prepared: prepared}
	return nil
}

// inDaysSQL returns the condition that table row o was created on one of the days.
//
// The bounds are literals, because a generic plan with parameters still locks and opens every partition. PostgreSQL prunes
// by a comparison with ALL, but never uses it for an index scan, which would read the whole day for each row.
func (t Target) inDaysSQL(days dayRange) string {
	const layout = "2006-01-02 15:04:05-07:00" // a type without a time zone ignores the offset
	zone := cmp.Or(t.Zone, time.UTC)
	from := days.first.Start(time.Now())
	until := from.AddDate(0, 0, int(days.last-days.first)+1)
	return fmt.Sprintf(`o.%[1]s >= all ('{"%[2]s"}') and o.%[1]s < all ('{"%[3]s"}')`,
		postgres.Ident(t.PartitionedBy), from.In(zone).Format(layout), until.In(zone).Format(layout))
}
