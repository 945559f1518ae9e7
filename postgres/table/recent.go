package table

import (
	"fmt"

	"walrelay/checkpoint"
	"walrelay/postgres"
)

// maxPageRows is the most rows that a page of 8 kB can hold (MaxHeapTuplesPerPage).
const maxPageRows = 291

// RecentRowsSQL returns a query for the select list of the newest rows, newest first, at a cost that does
// not depend on the size of the table. The list refers to a row as l, and may use xmin, xmax, cmin and ctid.
//
// Only indexed integer ids show which rows are the newest. Otherwise the query searches the given number of
// pages, unless it would have to do that in every partition.
func (o *Outbox) RecentRowsSQL(info Info, list string, rows, pages int) string {
	if o.IDsShowNewest(info) || (info.Layout.OrderedIDs && info.Kind == "p") {
		return fmt.Sprintf("SELECT %s FROM %s l ORDER BY l.%s DESC LIMIT %d", list, o.Table.SQL(), postgres.Ident(o.Columns.ID), rows)
	}
	return o.lastPagesSQL(info, list, rows, pages)
}

// IDsShowNewest is false if published rows are deleted, because the search for the highest ids can visit all of them.
func (o *Outbox) IDsShowNewest(info Info) bool {
	return info.Layout.OrderedIDs && info.Model.HasIntegerID() && o.AfterPublish != checkpoint.Delete
}

// lastPagesSQL searches the pages at the end of the table, so it misses the new rows that fill space which vacuum has
// freed before them. Of the partitions, it takes the latest that is not empty. The role may read that only through the
// outbox, so the query also visits the same pages of the others.
func (o *Outbox) lastPagesSQL(info Info, list string, rows, pages int) string {
	return fmt.Sprintf(`SELECT %s FROM (
  WITH walrelay_tail (part, pages) AS (
    SELECT part, size / current_setting('block_size')::bigint FROM unnest(%s) part, pg_relation_size(part) size WHERE size > 0 ORDER BY part DESC LIMIT 1)
  SELECT *, xmin, xmax, cmin, ctid, ctid AS walrelay_ctid FROM %s WHERE tableoid = (SELECT part FROM walrelay_tail)
    AND ctid >= (SELECT format('(%%s,0)', greatest(0, pages - %d))::tid FROM walrelay_tail)
    AND ctid < (SELECT format('(%%s,0)', pages)::tid FROM walrelay_tail) LIMIT %d) l
  ORDER BY %s LIMIT %d`, list, TreeSQL(fmt.Sprintf("%d::oid", info.TableOID)), o.Table.SQL(), pages, pages*maxPageRows, o.NewestFirstSQL(info), rows)
}

// NewestFirstSQL returns the sort keys for rows l that have their ctid as walrelay_ctid.
func (o *Outbox) NewestFirstSQL(info Info) string {
	if info.HasColumn(o.Columns.CreatedAt) {
		return "l." + postgres.Ident(o.Columns.CreatedAt) + " DESC NULLS LAST, l.walrelay_ctid DESC"
	}
	return "l.walrelay_ctid DESC"
}
