package deadletter

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// RangeRows is the width of a Range, and so the most dead letters that a statement on one reads or changes.
const RangeRows = 10_000

// Range is an inclusive range of dead-letter numbers. Unlike LIMIT, it bounds the work of a statement whatever
// the planner believes about the other conditions.
type Range struct{ First, Last int64 }

// inRangeSQL selects the Range in $1 and $2. The subqueries hide the values from the planner, whose statistics
// seldom cover an incident.
const inRangeSQL = "letter BETWEEN (SELECT $1::bigint) AND (SELECT $2::bigint)"

// ranges divides the existing dead letters of all shards, oldest first.
func (st Store) ranges(ctx context.Context, conn *pgx.Conn) ([]Range, error) {
	name := st.outbox.Table.DeadLetters()
	rows := postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:letter-ranges */ WITH RECURSIVE r (first) AS (
  SELECT min(letter) FROM %[1]s UNION ALL SELECT (SELECT min(letter) FROM %[1]s WHERE letter >= r.first + %[2]d) FROM r WHERE r.first IS NOT NULL)
SELECT first, least(first + %[2]d - 1, (SELECT max(letter) FROM %[1]s)) FROM r WHERE first IS NOT NULL ORDER BY 1`, name.SQL(), RangeRows))
	all, err := postgres.Collect(rows, pgx.RowToStructByPos[Range])
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	return all, nil
}

// Kind is a class of dead letters that a Survey counts. The classes overlap.
type Kind int

// All kinds after ExpiredRows are open.
const (
	doneRows Kind = iota
	ExpiredRows
	OpenRows
	DiscardRequests
	RetryRequests
	queuedRows // published as soon as nothing blocks them
	poisonRows
	blockingRows
	keylessRows // poison
	rowsWithRest
	kinds
)

func (s *Schema) kindSQL() [kinds]string {
	const open = "letter_done_at IS NULL"
	return [kinds]string{
		doneRows:        "letter_done_at IS NOT NULL",
		ExpiredRows:     expiredSQL,
		OpenRows:        open,
		DiscardRequests: open + " AND letter_request = 'discard'",
		RetryRequests:   open + " AND letter_request = 'retry'",
		queuedRows:      queuedIndex.predicate,
		poisonRows:      open + " AND letter_reason = 'poison'",
		blockingRows:    blockingSQL,
		keylessRows:     open + " AND letter_key IS NULL AND letter_reason = 'poison'",
		rowsWithRest:    open + " AND letter_rest IS NOT NULL",
	}
}

// Survey shows which kinds of dead letters each Range has. Publishing waits while a session starts, so each of its
// steps reads only the ranges that concern it. A request that a survey misses restarts the session.
type Survey struct {
	ranges []countedRange
	alive  func(context.Context) error
}

type countedRange struct {
	Range
	rows [kinds]int
}

// Survey counts the dead letters of the relay's shard. alive is called before each statement on a range, now and in
// later steps, to keep the connection with the advisory lock from timing out.
func (st Store) Survey(ctx context.Context, conn *pgx.Conn, schema Schema, alive func(context.Context) error) (Survey, error) {
	ranges, err := st.ranges(ctx, conn)
	if err != nil {
		return Survey{}, err
	}
	name := st.outbox.Table.DeadLetters()
	var counts []string
	for _, condition := range schema.kindSQL() {
		counts = append(counts, "count(*) FILTER (WHERE "+condition+")")
	}
	sql := fmt.Sprintf("/* walrelay:survey */ SELECT ARRAY[%s] FROM %s e WHERE %s%s", strings.Join(counts, ", "), name.SQL(), inRangeSQL, st.andInShard())

	s := Survey{alive: alive}
	for _, r := range ranges {
		if err := alive(ctx); err != nil {
			return Survey{}, err
		}
		counted := countedRange{Range: r}
		if err := postgres.Query(ctx, conn, sql, r.First, r.Last).Scan(&counted.rows); err != nil {
			return Survey{}, fmt.Errorf("count the rows of %s: %w", name, err)
		}
		s.ranges = append(s.ranges, counted)
	}
	return s, nil
}

// Count returns the number of dead letters of a kind.
func (s Survey) Count(kind Kind) (rows int) {
	for _, r := range s.ranges {
		rows += r.rows[kind]
	}
	return rows
}

// With returns the ranges that have any of the kinds, oldest first.
func (s Survey) With(wanted ...Kind) (ranges []Range) {
	for _, r := range s.ranges {
		if slices.ContainsFunc(wanted, func(kind Kind) bool { return r.rows[kind] > 0 }) {
			ranges = append(ranges, r.Range)
		}
	}
	return ranges
}

// Each calls f for each of the ranges, and keeps the advisory lock meanwhile.
func (s Survey) Each(ctx context.Context, ranges []Range, f func(Range) error) error {
	for _, r := range ranges {
		if err := s.alive(ctx); err != nil {
			return err
		}
		if err := f(r); err != nil {
			return err
		}
	}
	return nil
}

// write runs a change on each range that has the kind, and returns the number of changed rows. args begin with $3.
func (s Survey) write(ctx context.Context, conn *pgx.Conn, kind Kind, change string, args ...any) (rows int64, err error) {
	err = s.Each(ctx, s.With(kind), func(r Range) error {
		tag, err := postgres.Write(ctx, conn, change, append([]any{r.First, r.Last}, args...)...)
		rows += tag.RowsAffected()
		return err
	})
	return rows, err
}

// opaqueSQL hides a condition from the planner, which could otherwise scan all of a partial index that it takes to be empty.
func opaqueSQL(condition string) string { return "CASE WHEN " + condition + " THEN true END" }
