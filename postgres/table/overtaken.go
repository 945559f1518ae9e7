package table

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/decoder"
	"walrelay/postgres"
)

// overtakenMargin exceeds the time by which a publisher's retries and concurrent batches reorder the rows of a key.
const overtakenMargin = "interval '1 hour'"

// MarkedSQL returns the SQL condition that row l shows that it was published. A draft or a zero time does not.
func (o *Outbox) MarkedSQL(info Info) string {
	marked := "false"
	if info.HasPublishedAt {
		marked = "l." + postgres.Ident(o.Columns.PublishedAt) + " > '1971-01-01'"
	}

	m := info.Model
	return fmt.Sprintf("(%s) IS NOT TRUE AND %s AND %s", m.PendingSQL("l"), cmp.Or(m.PublishedStateSQL("l"), marked), m.OwnSQL("l"))
}

// OvertakenSQL returns the SQL condition that the key of row l has a published row that was created over an hour later.
// It returns "" if the table has no key or no created_at.
func (o *Outbox) OvertakenSQL(info Info) string {
	key := o.entitySQL(info)
	if key == "" || !info.HasColumn(o.Columns.CreatedAt) {
		return ""
	}

	// The table is read once, whatever its statistics and however many rows a key has: IS TRUE makes the planner hash the keys.
	created := EventTimeSQL("l." + postgres.Ident(o.Columns.CreatedAt))
	newest := fmt.Sprintf("SELECT %[1]s, max(%[2]s) FROM %[3]s l WHERE %[4]s AND (%[1]s IN (SELECT %[1]s FROM %[3]s l WHERE %[5]s)) IS TRUE GROUP BY 1",
		key, created, o.Table.SQL(), o.MarkedSQL(info), info.Model.PendingSQL("l"))
	return fmt.Sprintf("EXISTS (SELECT FROM (%s) newest (key, at) WHERE newest.key = %s AND newest.at > %s + %s)", newest, key, created, overtakenMargin)
}

// entitySQL returns an expression for the record key of row l, or "" if the table has none. It is NULL for a row without
// a key, and includes the aggregate type and the topic, because order 42 and customer 42 are unrelated.
func (o *Outbox) entitySQL(info Info) string {
	texts := func(names ...string) (list []string) {
		for _, name := range names {
			if at, path := decoder.Locate(info.Columns, name); at >= 0 {
				list = append(list, TextSQL("l."+postgres.Ident(info.Columns[at].Name), info.Columns[at].TypeOID, path))
			}
		}
		return list
	}

	keys := texts(o.Columns.PartitionKey, o.Columns.AggregateID)
	if o.IgnoresPartitionKey {
		keys = texts(o.Columns.AggregateID)
	}
	if len(keys) == 0 {
		return ""
	}

	key := "nullif(coalesce(" + strings.Join(keys, ", ") + "), '')"
	if scope := texts(o.Columns.AggregateType, o.Columns.Topic); len(scope) > 0 {
		key += " || concat(' ', " + strings.Join(scope, ", ' ', ") + ")"
	}
	return key
}

// CountOvertaken counts the pending rows that satisfy OvertakenSQL. If one is over an hour old, it can read the whole table.
func (o *Outbox) CountOvertaken(ctx context.Context, conn *pgx.Conn, info Info) (rows int, err error) {
	overtaken := o.OvertakenSQL(info)
	if overtaken == "" {
		return 0, nil
	}

	old := fmt.Sprintf("%s l WHERE %s AND l.%s < now() - %s", o.Table.SQL(), o.PendingSQL(info), postgres.Ident(o.Columns.CreatedAt), overtakenMargin)
	err = postgres.Once(ctx, conn,
		fmt.Sprintf("/* walrelay:overtaken */ SELECT CASE WHEN EXISTS (SELECT FROM %[1]s) THEN (SELECT count(*) FROM %[1]s AND %[2]s) ELSE 0 END", old, overtaken)).
		Scan(&rows)
	if err != nil {
		return 0, fmt.Errorf("look for pending rows that newer events have overtaken: %w", err)
	}
	return rows, nil
}
