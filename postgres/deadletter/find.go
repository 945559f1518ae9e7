package deadletter

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

// Record is what the dead-letter table knows about one event.
type Record struct {
	Open      *Entry // nil unless the event waits in the table
	Discarded bool   // its last dead letter was discarded; completed dead letters are kept for a day
}

// Find looks up an event id that is valid for its column. blockKeys is true if RELAY_POISON_SCOPE is
// key. It requires only SELECT on the dead-letter table, which need not exist.
func (st Store) Find(ctx context.Context, conn *pgx.Conn, info table.Info, eventID string, blockKeys bool) (r Record, err error) {
	condition, err := st.UnpublishedSQL(ctx, conn, info) // its error explains a missing privilege
	if err != nil {
		return r, err
	}
	if condition == "false" {
		return r, nil
	}

	admin := Admin{outbox: *st.outbox, blockKeys: blockKeys, conn: conn, info: info}
	why, err := st.readColumns(ctx, conn, info, &admin.schema)
	if err != nil {
		return r, err
	}
	if admin.schema.Columns == nil {
		return r, &postgres.FatalError{Reason: why}
	}

	admin.schema.Keys = info.Model.Keys
	if err := postgres.Query(ctx, conn, "SELECT "+indexedSQL(), admin.Table()).Scan(&admin.schema.indexed); err != nil {
		return r, fmt.Errorf("look up the indexes of %s: %w", admin.Table(), err)
	}

	open, err := admin.List(ctx, Filter{EventIDs: []string{eventID}, Limit: 1})
	if err != nil {
		return r, err
	}
	if len(open) > 0 {
		return Record{Open: &open[0]}, nil
	}

	column, typ := admin.schema.eventIDColumn()
	sql := fmt.Sprintf("/* walrelay:last-request */ "+
		"SELECT coalesce((SELECT l.letter_request = 'discard' FROM %s l WHERE %s ORDER BY l.letter DESC LIMIT 1), false)",
		admin.Table(), admin.schema.Keys.SecondaryKey.Operators.In("l."+column, "$1::text[]::"+typ+"[]"))
	if err := postgres.Query(ctx, conn, sql, []string{eventID}).Scan(&r.Discarded); err != nil {
		return r, fmt.Errorf("read %s: %w", admin.Table(), err)
	}

	return r, nil
}
