package replication

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

// This file serves the change from RELAY_AFTER_PUBLISH=keep, during which every old row is pending. Those rows
// tie in the polling order, so any statement that sorts them reads them all.

// tableExtent is the physical size of a table. Its partitions share the page numbers.
type tableExtent struct {
	pages     int64 // of the largest partition
	relations int64
}

// readExtent returns the table's present size.
func readExtent(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (e tableExtent, err error) {
	err = postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:extent */
SELECT coalesce(max(pg_relation_size(oid)), 0) / current_setting('block_size')::bigint, count(*) FROM pg_class
WHERE relkind = 'r' AND (oid = %[1]d OR oid IN (SELECT relid FROM pg_partition_tree(%[1]d::oid::regclass)))`, info.TableOID)).Scan(&e.pages, &e.relations)
	if err != nil {
		return e, fmt.Errorf("read the size of %s: %w", o.Table, err)
	}
	return e, nil
}

// pendingInPages returns the ids of the pending rows from page first up to, but excluding, page end.
func pendingInPages(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, first, end int64) ([]string, error) {
	// OFFSET keeps the planner from reading the whole index on pending rows instead of the pages.
	rows := postgres.Once(ctx, conn, fmt.Sprintf(`/* walrelay:pages */
SELECT id::text FROM (SELECT %s, %s FROM %s WHERE %s OFFSET 0) t (id, pending) WHERE pending`,
		postgres.Ident(o.Columns.ID), o.PendingSQL(info), o.Table.SQL(), pageRangeSQL(first, end)))
	ids, err := postgres.Collect(rows, pgx.RowTo[string])
	if err != nil {
		return nil, fmt.Errorf("read pages %d to %d of %s: %w", first, end, o.Table, err)
	}
	return ids, nil
}

func pageRangeSQL(first, end int64) string {
	return fmt.Sprintf("ctid >= '(%d,0)' AND ctid < '(%d,0)'", first, end)
}

// located lists rows. Unless endPage is 0, they were found from firstPage up to, but excluding, that page.
type located struct {
	ids                []string
	firstPage, endPage int64
}

// markUnlocked marks the rows as published and returns their number. It skips those that are locked, are not pending or
// have left their pages.
func markUnlocked(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, rows located) (int, error) {
	if len(rows.ids) == 0 {
		return 0, nil
	}

	where := o.PendingSQL(info)
	if rows.endPage != 0 { // saves an index lookup for each row
		where += " AND " + pageRangeSQL(rows.firstPage, rows.endPage)
	}

	// The IN implies the condition on the ctid alone, which gives a TID scan.
	tag, err := postgres.Write(ctx, conn, fmt.Sprintf(`/* walrelay:mark-kept */ WITH locked AS MATERIALIZED (
  SELECT l.tableoid AS part, l.ctid AS tuple FROM %[1]s l WHERE %[2]s AND %[3]s%[4]s FOR UPDATE SKIP LOCKED)
UPDATE %[1]s o SET %[5]s WHERE o.ctid = ANY (ARRAY(SELECT tuple FROM locked)) AND ((o.tableoid, o.ctid) IN (SELECT part, tuple FROM locked)) IS TRUE`,
		o.Table.SQL(), info.Model.IDInSQL("l."+postgres.Ident(o.Columns.ID), "$1::text[]::"+info.Model.IDArrayType()),
		where, o.GuardSQL("AND"), info.MarkSQL()), rows.ids)
	if err != nil {
		return 0, fmt.Errorf("mark %d rows of %s: %w", len(rows.ids), o.Table, err)
	}

	return int(tag.RowsAffected()), nil
}
