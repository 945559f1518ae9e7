package table

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// A row that is inserted as not pending is no event: the stream skips it, and no poll selects it. Some services do that
// on purpose, so the relay only counts and reports such rows, which it calls ignored.

// IgnoredRemedy is the advice for ignored rows.
const IgnoredRemedy = "correct the writer, the column's default, OUTBOX_PENDING or OUTBOX_COLUMN_PUBLISHED_AT; " +
	"to publish the ignored rows, or if they are intended, see docs/operate/runbook.md#outboxrowsignored"

// restoredAge is the age from which an inserted row counts as restored, and not as new. It exceeds the offset of any time zone.
const restoredAge = 24 * time.Hour

// Bounds of ReadNewest. A faulty writer affects all of its rows, so a few suffice.
const (
	newestRows  = 100
	newestPages = 32
)

// IsRestored reports whether a row was already old when it was committed. An unset time is not old; see EventTimeSQL.
func IsRestored(created, committed time.Time) bool {
	return created.Year() > 1970 && committed.Sub(created) > restoredAge
}

// Newest describes the newest rows of the table at one time.
type Newest struct {
	// NotPending has the xmin of the rows that are not pending, by row id. It omits restored rows and those outside the row filter.
	NotPending map[string]uint32
	NextXID    uint32 // the first transaction id that was unassigned
	Inserts    int64  // into the table, according to the statistics, which can be seconds late
	ZeroTime   bool   // a row satisfies ZeroTimeSQL
}

// AddedSince returns the number of rows in n.NotPending that are new. The transaction id rules out the old rows that
// move up among the newest if others are deleted.
func (n Newest) AddedSince(before Newest) (rows int) {
	for id, xmin := range n.NotPending {
		_, known := before.NotPending[id]
		if !known && int32(xmin-before.NextXID) >= 0 { // transaction ids wrap around
			rows++
		}
	}
	return rows
}

// ReadNewest examines the newest rows. It also has a time limit, because dead index entries can precede them.
func (o *Outbox) ReadNewest(ctx context.Context, conn *pgx.Conn, info Info) (n Newest, err error) {
	notPending := fmt.Sprintf("(%s) IS NOT TRUE AND %s", info.Model.PendingSQL(""), cmp.Or(info.Definition.Filter, "true"))
	if info.HasColumn(o.Columns.CreatedAt) {
		notPending += fmt.Sprintf(" AND (%s < now() - make_interval(secs => %g)) IS NOT TRUE",
			EventTimeSQL(postgres.Ident(o.Columns.CreatedAt)), restoredAge.Seconds())
	}

	list := fmt.Sprintf("l.%s::text AS walrelay_id, l.xmin, %s, %s", postgres.Ident(o.Columns.ID), notPending, info.Model.ZeroTimeSQL())
	newest := o.lastPagesSQL(info, list, newestRows, newestPages)
	if o.idsShowNewest(info) {
		newest = o.RecentRowsSQL(info, list, newestRows, newestPages)
	}

	rows, err := postgres.QuerySimple(ctx, conn.PgConn(), `/* walrelay:newest */ `+postgres.ShortSettings+`; SET LOCAL lock_timeout = 100;
SELECT json_build_object('NotPending', json_object_agg(id, xid::text::bigint) FILTER (WHERE not_pending AND id IS NOT NULL),
                         'NextXID', pg_snapshot_xmax(pg_current_snapshot())::xid::text::bigint, 'ZeroTime', bool_or(zero_time),
                         'Inserts', (SELECT sum(pg_stat_get_tuples_inserted(part)) FROM unnest(`+TreeSQL(fmt.Sprintf("%d::oid", info.TableOID))+`) part))
FROM (`+newest+`) t (id, xid, not_pending, zero_time)`)
	if err != nil {
		return n, fmt.Errorf("read the newest rows of %s: %w", o.Table, err)
	}

	err = json.Unmarshal([]byte(rows[0][0]), &n)
	return n, err
}
