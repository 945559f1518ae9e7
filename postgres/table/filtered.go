package table

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// Filtered is what a row filter does to the new rows.
type Filtered struct {
	Matching int
	Excluded int    // counts only pending rows, because no other would be published without the filter
	NextXID  uint32 // the first transaction id that was unassigned
}

// ReadFiltered applies a row filter to those of the newest rows that transaction since, or a later one, has written.
func (o *Outbox) ReadFiltered(ctx context.Context, conn *pgx.Conn, info Info, filter string, since uint32) (f Filtered, err error) {
	list := fmt.Sprintf("age(l.xmin) <= age('%d'::xid), (%s) IS TRUE, %s", since, filter, info.Model.PendingSQL(""))
	err = o.queryJSON(ctx, conn, &f, `
SELECT json_build_object('Matching', count(*) FILTER (WHERE matches), 'Excluded', count(*) FILTER (WHERE pending AND NOT matches),
                         'NextXID', pg_snapshot_xmax(pg_current_snapshot())::xid::text::bigint)
FROM (`+o.RecentRowsSQL(info, list, newestRows, newestPages)+`) t (is_new, matches, pending) WHERE is_new`)
	return f, err
}
