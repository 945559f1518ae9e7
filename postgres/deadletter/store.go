// Package deadletter owns the dead-letter table. The relay uses Store. Commands use Admin, which only
// records requests: the leader executes them, so that each key keeps its order. Only Admin.Requeue changes rows itself,
// while no relay publishes. Users may not rely on this package.
//
// An incident can leave millions of dead letters, which the table's statistics do not show yet. A session therefore
// reads them in the ranges of a Survey, and a command keeps only the numbers of its Selection.
package deadletter

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// Store accesses the dead-letter table of an outbox on the caller's connection.
type Store struct{ outbox *table.Outbox }

// For returns the store of an outbox. The dead-letter table need not exist.
func For(o *table.Outbox) Store { return Store{o} }

// andInShard returns an SQL conjunct that selects the dead letters of the relay's table and shard, or "".
// They follow their key, so a change of the shard count does not have to move them.
func (st Store) andInShard() string {
	if st.outbox.Shard.Whole() {
		return st.outbox.GuardSQL("AND")
	}
	return " AND " + st.outbox.Shard.OwnsSQL("letter_key") + st.outbox.GuardSQL("AND")
}

func (st Store) whereInShard() string { return strings.Replace(st.andInShard(), " AND ", " WHERE ", 1) }

// RequiredColumn distinguishes a usable dead-letter table from another table of its name.
const RequiredColumn = "letter_code"

// ExistsSQL returns an SQL expression that is true if a dead letter of this generation meets the
// condition.
func (st Store) ExistsSQL(condition string, generation checkpoint.Generation) string {
	name := st.outbox.Table.DeadLetters().SQL()
	if generation != 0 { // the ids have restarted: exclude dead letters from before that
		condition += fmt.Sprintf(" AND %s = %d", generationSQL(name, "0"), generation)
	}
	return fmt.Sprintf("EXISTS (SELECT FROM %s WHERE %s)", name, condition)
}

// Count returns the number of open dead letters.
func (st Store) Count(ctx context.Context, conn *pgx.Conn) (n int, err error) {
	name := st.outbox.Table.DeadLetters()
	sql := "/* walrelay:count-letters */ SELECT count(*) FROM " + name.SQL() + " WHERE letter_done_at IS NULL" + st.andInShard()
	if err := postgres.Prepared(ctx, conn, sql).Scan(&n); err != nil {
		return 0, fmt.Errorf("count the rows of %s: %w", name, err)
	}
	return n, nil
}

// ReasonCount summarises the open dead letters with one reason and error code.
type ReasonCount struct {
	Reason string    `json:"reason"` // poison (unpublishable), behind (blocked by its key) or paused
	Code   string    `json:"code"`   // why a poison row cannot be published
	Rows   int64     `json:"rows"`
	Oldest time.Time `json:"since"`
}

// CountByReason returns the largest groups of open dead letters.
func (st Store) CountByReason(ctx context.Context, conn *pgx.Conn, limit int) ([]ReasonCount, error) {
	rows := postgres.Prepared(ctx, conn, fmt.Sprintf(`/* walrelay:aside */ SELECT letter_reason, coalesce(letter_code, ''), count(*), min(letter_held_at)
FROM %s WHERE letter_done_at IS NULL%s GROUP BY 1, 2 ORDER BY 3 DESC, 1, 2 LIMIT %d`, st.outbox.Table.DeadLetters().SQL(), st.andInShard(), limit))
	all, err := postgres.Collect(rows, pgx.RowToStructByPos[ReasonCount])
	if err != nil {
		return nil, fmt.Errorf("count dead letters by reason: %w", err)
	}
	return all, nil
}
