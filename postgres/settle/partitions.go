package settle

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres/statement"
)

// In a table that is partitioned by the creation time, the settle statement would lock every partition, and search it
// for every row. A second statement is therefore restricted to the days that the rows' hints name. A row that it finds
// has the same outcome as without the restriction. Only the unrestricted statement may report a row as absent.

// hintedStatement is the settle statement for the days of the latest batch.
type hintedStatement struct {
	days     []checkpoint.DayHint
	prepared statement.Prepared
}

func (h *hintedStatement) close(ctx context.Context) error {
	prepared := h.prepared
	*h = hintedStatement{}
	return prepared.Close(ctx)
}

// usesHints is false with RequireUnique, whose check must see all partitions.
func (s Target) usesHints() bool { return s.PartitionedBy != "" && !s.RequireUnique }

// partRows is the number of rows from which planning another statement costs less than searching another partition for each.
const partRows = 256

// settleInParts is settleInOrder for consecutive parts of a batch, each of which spans few days.
func (s *Settler) settleInParts(ctx context.Context, rows []checkpoint.Pending, out []Outcome) error {
	for s.usesHints() {
		n := firstPart(rows)
		if n == len(rows) {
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
	unknown := func(p checkpoint.Pending) bool { return p.Day == 0 }
	if !s.usesHints() || slices.ContainsFunc(rows, unknown) {
		return s.exec(ctx, s.statement, rows, out, allOrNone)
	}

	if err := s.prepareHinted(ctx, rows); err != nil {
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

// prepareHinted replaces the hinted statement unless it is for the days of these rows.
func (s *Settler) prepareHinted(ctx context.Context, rows []checkpoint.Pending) error {
	var days []checkpoint.DayHint
	for _, p := range rows {
		if at, found := slices.BinarySearch(days, p.Day); !found {
			days = slices.Insert(days, at, p.Day)
		}
	}
	if slices.Equal(days, s.hinted.days) {
		return nil
	}

	if err := s.hinted.close(ctx); err != nil {
		return fmt.Errorf("deallocate the statement: %w", err)
	}

	target := s.Target
	target.daysSQL = " and (" + s.inDaysSQL(days) + ")"
	prepared, err := statement.Prepare(ctx, s.conn, target.settleSQL(s.inputSQL(), "wanted", "", "$3"))
	if err != nil {
		return fmt.Errorf("prepare the statement: %w", err)
	}

	s.hinted = hintedStatement{days: days, prepared: prepared}
	return nil
}

// inDaysSQL returns the condition that table row o was created on one of the days, which are sorted.
//
// The bounds are literals, because a generic plan with parameters still locks and opens every partition. PostgreSQL prunes
// by a comparison with ALL, but never uses it for an index scan, which would read the whole day for each row.
func (s Target) inDaysSQL(days []checkpoint.DayHint) string {
	const layout = "2006-01-02 15:04:05-07:00" // a type without a time zone ignores the offset
	column := "o." + pgx.Identifier{s.PartitionedBy}.Sanitize()
	zone := cmp.Or(s.Zone, time.UTC)
	now := time.Now()

	var ranges []string
	for len(days) > 0 {
		n := 1
		for n < len(days) && days[n] == days[n-1]+1 {
			n++
		}

		from := days[0].Start(now)
		ranges = append(ranges, fmt.Sprintf(`%[1]s >= all ('{"%[2]s"}') and %[1]s < all ('{"%[3]s"}')`,
			column, from.In(zone).Format(layout), from.AddDate(0, 0, n).In(zone).Format(layout)))
		days = days[n:]
	}
	return strings.Join(ranges, " or ")
}
