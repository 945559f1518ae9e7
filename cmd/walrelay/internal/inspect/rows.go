package inspect

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"walrelay/cmd/walrelay/internal/inspect/guess"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// countTimeout bounds the row count, which scans the whole table.
const countTimeout = 10 * time.Second

// maxGroups limits the report to the most frequent states.
const maxGroups = 20

// Group summarises the rows in one state.
type Group struct {
	State       []State     `json:"state,omitempty"`
	Rows        int64       `json:"rows"`
	Oldest      *time.Time  `json:"oldest,omitempty"`
	Newest      *time.Time  `json:"newest,omitempty"`
	Disposition Disposition `json:"fate"`
}

// State is a column's value in a Group. A timestamp is reduced to set or NULL.
type State struct {
	Column string  `json:"column"`
	Value  *string `json:"value"`
}

// Disposition is how the relay treats a row.
type Disposition string

const (
	Pending   Disposition = "open"       // will be published
	Published Disposition = "published"  // already published
	Ignored   Disposition = "left alone" // excluded by the settings, such as FAILED
	Unknown   Disposition = "unknown"    // the user has yet to say what the status means
)

// count groups the rows by state, then repeats the guess because the sample may have missed a
// state.
func (r *Report) count(ctx context.Context, conn *pgx.Conn, t *guess.Table) error {
	var list []string
	for _, name := range r.StateColumns {
		list = append(list, r.stateSQL(t, name))
	}

	at := "NULL"
	if r.Time != "" {
		at = table.EventTimeSQL(pgx.Identifier{r.Time}.Sanitize())
	}

	tx, err := conn.BeginTx(ctx, pgx.TxOptions{AccessMode: pgx.ReadOnly})
	if err != nil {
		return fmt.Errorf("count the rows: %w", err)
	}
	defer tx.Rollback(ctx)

	if _, err := tx.Exec(ctx, fmt.Sprintf("SET LOCAL statement_timeout = %d", countTimeout.Milliseconds())); err != nil {
		return fmt.Errorf("count the rows: %w", err)
	}

	sql := fmt.Sprintf("SELECT ARRAY[%s]::text[], count(*), min(%s)::timestamptz, max(%[2]s)::timestamptz FROM %s GROUP BY 1 ORDER BY 2 DESC LIMIT %d",
		strings.Join(list, ", "), at, t.Name.SQL(), maxGroups)
	rows, _ := tx.Query(ctx, "/* walrelay:inspect-count */ "+sql) // ForEachRow returns the error

	var values []*string
	var g Group
	_, err = pgx.ForEachRow(rows, []any{&values, &g.Rows, &g.Oldest, &g.Newest}, func() error {
		one := g
		for i, v := range values {
			one.State = append(one.State, State{r.StateColumns[i], v})
		}
		r.Rows = append(r.Rows, one)
		return nil
	})

	if postgres.HasCode(err, pgerrcode.QueryCanceled) {
		r.Rows = nil
		r.Uncounted = sql
		return nil
	}
	if err != nil {
		return fmt.Errorf("count the rows: %w", err)
	}

	r.refineGuess(t)
	counts := make(map[Disposition]int64)
	for i, g := range r.Rows {
		d := r.disposition(g)
		if d == Pending && r.skipsExistingRows(t.Given) {
			d = Ignored
		}
		r.Rows[i].Disposition = d
		counts[d] += g.Rows
	}

	if ignored := counts[Ignored]; ignored > 0 {
		r.Warnings = append(r.Warnings, fmt.Sprintf("Existing rows that are not marked as published and that these settings will not publish: %d.", ignored))
	}

	if pending := counts[Pending]; pending > 0 {
		r.Settings = append(r.Settings, guess.Setting{Name: "RELAY_EXISTING_ROWS", Value: "publish", Alternatives: []string{"skip"},
			Question: fmt.Sprintf("Publish the existing pending rows (%d)? By default the relay publishes up to 10,000 and refuses to start with more. "+
				"skip marks them as published.", pending)})
	}

	return nil
}

// stateSQL returns the expression by which a column groups the rows. One of GivenColumns can be a lease
// or a tenant, whose many values would exceed maxGroups, so only those in the settings are told apart. The same holds for TimeMark.
func (r *Report) stateSQL(t *guess.Table, name string) string {
	column := pgx.Identifier{name}.Sanitize()
	if t.IsTimestamp(name) {
		return fmt.Sprintf("CASE WHEN %s IS NOT NULL THEN 'a time' END::text", column)
	}
	if !slices.Contains(r.GivenColumns, name) && name != r.TimeMark {
		return column + "::text"
	}

	conditions := slices.Clone(r.Pending)
	if r.Published != nil {
		conditions = append(conditions, *r.Published)
	}

	var values []string
	for _, c := range conditions {
		if c.Column == name && c.Value != guess.Null {
			values = append(values, postgres.Literal(c.Value))
		}
	}

	return fmt.Sprintf("CASE WHEN %[1]s::text = ANY (ARRAY[%[2]s]::text[]) THEN %[1]s::text WHEN %[1]s IS NOT NULL THEN 'another value' END",
		column, strings.Join(values, ", "))
}

// skipsExistingRows reports whether RELAY_AFTER_PUBLISH is keep, with which only new rows are published by default.
func (r *Report) skipsExistingRows(given map[string]string) bool {
	const name = "RELAY_AFTER_PUBLISH"
	suggested := slices.ContainsFunc(r.Settings, func(s guess.Setting) bool { return s.Name == name && s.Value == "keep" })
	keeps := given[name] == "keep" || (given[name] == "" && suggested)
	return keeps && given["RELAY_EXISTING_ROWS"] != "publish"
}

// refineGuess adds the counted states to the sample and repeats the guess.
func (r *Report) refineGuess(t *guess.Table) {
	for i := range t.Columns {
		c := &t.Columns[i]
		if !slices.Contains(r.StateColumns, c.Name) || slices.Contains(r.GivenColumns, c.Name) || t.IsTimestamp(c.Name) || c.Name == r.TimeMark {
			continue
		}

		for _, g := range r.Rows {
			for _, s := range g.State {
				switch {
				case s.Column != c.Name:
				case s.Value == nil:
					c.Seen = append(c.Seen, guess.Count{Null: true, Rows: g.Rows})
				default:
					c.Seen = append(c.Seen, guess.Count{Value: *s.Value, Rows: g.Rows})
				}
			}
		}
	}

	r.Guess = guess.Of(*t)
}

// disposition evaluates the given or proposed settings for a group.
func (r *Report) disposition(g Group) Disposition {
	has := func(c guess.Condition) bool {
		return slices.ContainsFunc(g.State, func(s State) bool {
			return s.Column == c.Column && (s.Value == nil && c.Value == guess.Null || s.Value != nil && *s.Value == c.Value)
		})
	}

	marked := slices.ContainsFunc(g.State, func(s State) bool { return s.Column == r.PublishedColumn && s.Value != nil })
	matches := func(column string) bool {
		return slices.ContainsFunc(r.Pending, func(c guess.Condition) bool { return c.Column == column && has(c) })
	}

	pending := !marked || len(r.Pending) > 0
	own := true
	for _, c := range r.Pending {
		if matches(c.Column) {
			continue
		}
		if c.Column == r.TimeMark {
			return Published
		}

		pending = false
		own = own && !slices.Contains(r.ScopeColumns, c.Column)
	}

	switch {
	case pending && !r.Undecided:
		return Pending
	case !own:
		return Ignored
	case r.Published != nil && has(*r.Published), marked && (r.Published == nil || len(r.Pending) == 0):
		return Published
	case r.Undecided:
		return Unknown
	}

	return Ignored
}
