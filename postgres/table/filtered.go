package table

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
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
	rows, err := postgres.QuerySimple(ctx, conn.PgConn(), `/* walrelay:filtered */ `+postgres.ShortSettings+`; SET LOCAL lock_timeout = 100;
SELECT json_build_object('Matching', count(*) FILTER (WHERE matches), 'Excluded', count(*) FILTER (WHERE pending AND NOT matches),
                         'NextXID', pg_snapshot_xmax(pg_current_snapshot())::xid::text::bigint)
FROM (`+o.RecentRowsSQL(info, list, newestRows, newestPages)+`) t (is_new, matches, pending) WHERE is_new`)
	if err != nil {
		return f, fmt.Errorf("apply the row filter to the newest rows of %s: %w", o.Table, err)
	}

	err = json.Unmarshal([]byte(rows[0][0]), &f)
	return f, err
}
