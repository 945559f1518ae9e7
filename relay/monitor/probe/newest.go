package probe

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

// Bounds of the search for ignored rows. A faulty writer affects all of its rows, so a few suffice.
const (
	newestRows  = 100
	newestPages = 32
	newestParts = 4

	// ScanPages is the number of pages that ScanNewest reads in each partition.
	ScanPages = 1024
)

// Newest describes the newest rows of the table at one time. Its statistics can be seconds late.
type Newest struct {
	// NotPending has the xmin of the rows that are not pending, by row id. It omits restored rows and those outside the row filter.
	NotPending map[string]uint32
	NextXID    uint32 // the first transaction id that was unassigned
	Inserts    int64  // into the table, including those that were rolled back
	Committed  int64  // changes with each committed insert, and with a new estimate of the rows
	ZeroTime   bool   // a row satisfies ZeroTimeSQL

	Parts map[uint32]part         // the table or its partitions, by OID
	times map[string]table.Unsent // of the rows in NotPending that have a published_at
	exact bool                    // the ids have shown which rows are the newest
}

type part struct {
	Inserts, Deletes, Pages int64
	Default                 bool
}

// InsertsSince returns the number of inserts, without those that have moved rows from a default partition to another.
func (n Newest) InsertsSince(before Newest) int64 {
	var leftDefault, enteredOthers int64
	for oid, p := range n.Parts {
		if p.Default {
			leftDefault += p.Deletes - before.Parts[oid].Deletes
		} else {
			enteredOthers += p.Inserts - before.Parts[oid].Inserts
		}
	}
	return n.Inserts - before.Inserts - max(0, min(leftDefault, enteredOthers))
}

// AddedSince returns the number of rows in n.NotPending that are new.
func (n Newest) AddedSince(before Newest) int { return len(n.added(before)) }

// added uses the transaction id to rule out the old rows that move up among the newest if others are deleted.
func (n Newest) added(before Newest) (ids []string) {
	for id, xmin := range n.NotPending {
		_, known := before.NotPending[id]
		if !known && int32(xmin-before.NextXID) >= 0 { // transaction ids wrap around
			ids = append(ids, id)
		}
	}
	return ids
}

// UnsentSince returns the rows of AddedSince, and those like them that were published within the margin.
func (n Newest) UnsentSince(before Newest, margin time.Duration) (all table.Unsent) {
	for _, id := range n.added(before) {
		all = all.Union(n.times[id].Around(margin))
	}
	return all
}

// changed returns the partitions with the most inserts since an earlier result. Without one, it returns the latest that is not empty.
func (n Newest) changed(before Newest) []uint32 {
	oids := slices.DeleteFunc(slices.Sorted(maps.Keys(n.Parts)), func(oid uint32) bool {
		now := n.Parts[oid]
		same := now.Inserts == before.Parts[oid].Inserts && now.Pages <= before.Parts[oid].Pages
		return now.Pages == 0 || (same && len(n.Parts) > 1)
	})
	slices.Reverse(oids)
	if before.Parts == nil {
		return oids[:min(len(oids), 1)]
	}

	inserts := func(oid uint32) int64 { return n.Parts[oid].Inserts - before.Parts[oid].Inserts }
	slices.SortStableFunc(oids, func(a, b uint32) int { return cmp.Compare(inserts(b), inserts(a)) })
	return oids[:min(len(oids), newestParts)]
}

// ChangedPages returns the number of pages that ScanNewest must cover. It is 0 if the ids show the newest rows.
func (n Newest) ChangedPages(before Newest) (pages int64) {
	if n.exact {
		return 0
	}
	for _, oid := range n.changed(before) {
		pages = max(pages, n.Parts[oid].Pages)
	}
	return pages
}

// searchSettings limit the time, because dead index entries can precede the newest rows.
const searchSettings = postgres.ShortSettings + "; SET LOCAL lock_timeout = 100; "

// ReadNewest examines the rows with the highest ids. If ids do not show which rows are new, it examines the last pages of
// the partitions that have changed since an earlier result, which may be zero.
func ReadNewest(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, before Newest) (Newest, error) {
	n := Newest{NotPending: map[string]uint32{}, times: map[string]table.Unsent{}, exact: o.IDsShowNewest(info)}
	tree := table.TreeSQL(fmt.Sprintf("%d::oid", info.TableOID))
	err := queryJSON(ctx, conn, o, &n, `
SELECT json_build_object('NextXID', pg_snapshot_xmax(pg_current_snapshot())::xid::text::bigint, 'Inserts', sum(inserts),
         'Committed', sum(pg_stat_get_live_tuples(part) + deletes),
         'Parts', json_object_agg(part, json_build_object('Inserts', inserts, 'Deletes', deletes,
           'Pages', pg_relation_size(part) / current_setting('block_size')::bigint,
           'Default', EXISTS (SELECT FROM pg_partitioned_table WHERE partdefid = part))))
FROM unnest(`+tree+`) part, pg_stat_get_tuples_inserted(part) inserts, pg_stat_get_tuples_deleted(part) deletes`)
	if err != nil {
		return n, err
	}

	if n.exact {
		return n, addRows(ctx, conn, o, &n, o.RecentRowsSQL(info, newestListSQL(o, info), newestRows, newestPages))
	}

	for _, oid := range n.changed(before) {
		end := n.Parts[oid].Pages
		if err := addPages(ctx, conn, o, info, &n, oid, max(0, end-newestPages), end, "true"); err != nil {
			return n, err
		}
	}
	return n, nil
}

// ScanNewest adds to n the rows in ScanPages pages that are not pending, and were written after the earlier result.
func ScanNewest(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, n *Newest, before Newest, page int64) error {
	isNew := fmt.Sprintf("age(xmin) BETWEEN 0 AND age('%d'::xid) AND %s", before.NextXID, o.NotPendingSQL(info))
	for _, oid := range n.changed(before) {
		if err := addPages(ctx, conn, o, info, n, oid, page, page+ScanPages, isNew); err != nil {
			return err
		}
	}
	return nil
}

// addPages examines the newest rows in some pages of a partition. The role may read that only through the outbox, so the
// partition's constraint keeps the query from the same pages of the others.
func addPages(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, n *Newest, oid uint32, from, to int64, where string) error {
	bounds := "true"
	if info.Kind == "p" {
		if err := queryJSON(ctx, conn, o, &bounds, fmt.Sprintf("SELECT to_json(coalesce(pg_get_partition_constraintdef(%d), 'true'))", oid)); err != nil {
			return err
		}
	}

	return addRows(ctx, conn, o, n, fmt.Sprintf(`SELECT %s FROM (
  SELECT *, xmin, ctid AS walrelay_ctid FROM %s WHERE tableoid = %d AND %s AND ctid >= '(%d,0)' AND ctid < '(%d,0)' AND %s) l ORDER BY %s LIMIT %d`,
		newestListSQL(o, info), o.Table.SQL(), oid, bounds, from, to, where, o.NewestFirstSQL(info), newestRows))
}

// newestListSQL returns the select list that addRows expects.
func newestListSQL(o *table.Outbox, info table.Info) string {
	return fmt.Sprintf("l.%s::text AS walrelay_id, l.xmin, %s, %s, %s, %s", postgres.Ident(o.Columns.ID), o.NotPendingSQL(info), info.Model.ZeroTimeSQL(),
		info.UnsentTimeSQL(o.Columns.PublishedAt), info.UnsentTimeSQL(o.Columns.CreatedAt))
}

func addRows(ctx context.Context, conn *pgx.Conn, o *table.Outbox, n *Newest, query string) error {
	var rows []struct {
		ID                 *string
		XID                uint32 `json:",string"`
		Ignored, Zero      bool
		Published, Created *int64
	}
	err := queryJSON(ctx, conn, o, &rows, "SELECT coalesce(json_agg(t), '[]') FROM ("+query+") t (id, xid, ignored, zero, published, created)")
	if err != nil {
		return err
	}

	for _, r := range rows {
		n.ZeroTime = n.ZeroTime || r.Zero
		if !r.Ignored || r.ID == nil {
			continue
		}

		n.NotPending[*r.ID] = r.XID
		if r.Published != nil {
			created := cmp.Or(r.Created, new(time.Time{}.UnixMicro()))
			n.times[*r.ID] = table.UnsentRow(time.UnixMicro(*r.Published), time.UnixMicro(*created))
		}
	}
	return nil
}

// queryJSON runs a query that returns one JSON value.
func queryJSON(ctx context.Context, conn *pgx.Conn, o *table.Outbox, result any, query string) error {
	rows, err := postgres.QuerySimple(ctx, conn.PgConn(), "/* walrelay:newest */ "+searchSettings+query)
	if err != nil {
		return fmt.Errorf("read the newest rows of %s: %w", o.Table, err)
	}
	return json.Unmarshal([]byte(rows[0][0]), result)
}

// Filtered is what a row filter does to the new rows.
type Filtered struct {
	Matching int
	Excluded int    // counts only pending rows, because no other would be published without the filter
	NextXID  uint32 // the first transaction id that was unassigned
}

// ReadFiltered applies a row filter to those of the newest rows that transaction since, or a later one, has written.
func ReadFiltered(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, filter string, since uint32) (f Filtered, err error) {
	list := fmt.Sprintf("age(l.xmin) <= age('%d'::xid), (%s) IS TRUE, %s", since, filter, info.Model.PendingSQL(""))
	err = queryJSON(ctx, conn, o, &f, `
SELECT json_build_object('Matching', count(*) FILTER (WHERE matches), 'Excluded', count(*) FILTER (WHERE pending AND NOT matches),
                         'NextXID', pg_snapshot_xmax(pg_current_snapshot())::xid::text::bigint)
FROM (`+o.RecentRowsSQL(info, list, newestRows, newestPages)+`) t (is_new, matches, pending) WHERE is_new`)
	return f, err
}
