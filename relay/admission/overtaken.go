package admission

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/decoder"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// A pending row is overtaken if its key has a published row that was inserted after it, and created over an hour later.
// An earlier publisher has then given it up. The time alone does not show that, because an event can be inserted late.

// overtakenMargin exceeds the time by which a publisher's retries and concurrent batches reorder the rows of a key.
const overtakenMargin = "interval '1 hour'"

// checkOvertaken refuses a backlog with overtaken rows. situation begins the reason.
func (o Options) checkOvertaken(ctx context.Context, conn *pgx.Conn, info table.Info, situation string) error {
	rows, order, err := countOvertaken(ctx, conn, o.Outbox, info)
	if postgres.IsRefused(conn, err) && !postgres.IsLockTimeout(err) { // a table that is too large to search must still start
		o.Log.Warn("cannot check whether existing rows would follow newer events of their keys", "error", err)
		return nil
	}
	if err != nil || rows == 0 {
		return err
	}

	publish := "set RELAY_EXISTING_ROWS=publish to publish them all"
	if order == "" || order == table.OrderColumn { // older rows all have the same value in that column
		publish += ", as you must if they are events that were only inserted late"
	}
	return &postgres.FatalError{
		Reason: fmt.Sprintf("%s, and %d of them would follow newer events: their keys have published rows that were created over an hour later",
			situation, rows),
		Remedy: publish + ", or leave out just those rows with" + o.skipSQL(info, " AND "+overtakenSQL(o.Outbox, info, order)),
	}
}

// countOvertaken counts the overtaken rows, and returns the result of insertionColumn if there are any. If a pending row is
// over an hour old, it can read the whole table.
func countOvertaken(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (rows int, order string, err error) {
	if entitySQL(o, info) == "" || !info.HasColumn(o.Columns.CreatedAt) {
		return 0, "", nil
	}

	order, err = insertionColumn(ctx, conn, o, info)
	if err != nil {
		return 0, "", err
	}

	old := fmt.Sprintf("%s l WHERE %s AND %s", o.Table.SQL(), o.PendingSQL(info), isOldSQL(o))
	err = postgres.Once(ctx, conn, fmt.Sprintf(
		"/* walrelay:overtaken */ SELECT CASE WHEN EXISTS (SELECT FROM %[1]s) THEN (SELECT count(*) FROM %[1]s AND %[2]s) ELSE 0 END",
		old, overtakenSQL(o, info, order))).Scan(&rows)
	if err != nil {
		return 0, "", fmt.Errorf("look for pending rows that newer events have overtaken: %w", err)
	}
	return rows, order, nil
}

// insertionColumn returns the column that shows the order of the inserts, or "".
func insertionColumn(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (string, error) {
	if info.Model.HasOrderColumn() {
		return table.OrderColumn, nil
	}

	why, err := o.WhyUnordered(ctx, conn, info)
	if err != nil || why != "" {
		return "", err
	}
	return o.Columns.ID, nil
}

// isOldSQL returns the condition that row l is over an hour old. No other row counts as overtaken, because a writer that
// uses local time can date a published row in the future.
func isOldSQL(o *table.Outbox) string {
	return fmt.Sprintf("l.%s < now() - %s", postgres.Ident(o.Columns.CreatedAt), overtakenMargin)
}

// overtakenSQL returns the condition that the pending row l is overtaken. Among rows that the column order does not tell
// apart, or if that is "", only the time decides.
func overtakenSQL(o *table.Outbox, info table.Info, order string) string {
	key := entitySQL(o, info)
	id := "l." + postgres.Ident(o.Columns.ID)
	created := table.EventTimeSQL("l." + postgres.Ident(o.Columns.CreatedAt))
	old := info.Model.PendingSQL("l") + " AND " + isOldSQL(o)

	window := "PARTITION BY (" + key + `) COLLATE "C"` // the fastest to sort
	if order != "" {
		window += " ORDER BY l." + postgres.Ident(order) + " DESC"
	}

	// The table is read once, whatever its statistics and however many rows a key has: IS TRUE makes the planner hash the
	// keys, and ARRAY makes it run the subquery only once.
	rows := fmt.Sprintf("SELECT %s, %s, %s, max(%[3]s) FILTER (WHERE %s) OVER (%s) FROM %s l WHERE (%s IN (SELECT %[7]s FROM %[6]s l WHERE %[2]s)) IS TRUE",
		id, old, created, o.MarkedSQL(info), window, o.Table.SQL(), key)
	ids := fmt.Sprintf("ARRAY(SELECT r.id FROM (%s) r (id, candidate, at, newest) WHERE r.candidate AND r.newest > r.at + %s)", rows, overtakenMargin)
	return info.Model.IDInSQL(id, ids)
}

// entitySQL returns an expression for the record key of row l, or "" if the table has none. It is NULL for a row without
// a key, and includes the aggregate type and the topic, because order 42 and customer 42 are unrelated.
func entitySQL(o *table.Outbox, info table.Info) string {
	texts := func(names ...string) (list []string) {
		for _, name := range names {
			if at, path := decoder.Locate(info.Columns, name); at >= 0 {
				list = append(list, table.TextSQL("l."+postgres.Ident(info.Columns[at].Name), info.Columns[at].TypeOID, path))
			}
		}
		return list
	}

	keys := texts(o.KeyColumns()...)
	if len(keys) == 0 {
		return ""
	}

	key := "nullif(coalesce(" + strings.Join(keys, ", ") + "), '')"
	if scope := texts(o.Columns.AggregateType, o.Columns.Topic); len(scope) > 0 {
		key += " || concat(' ', " + strings.Join(scope, ", ' ', ") + ")"
	}
	return key
}
