package deadletter

import (
	"context"
	"errors"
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
	admin, err := st.openReadOnly(ctx, conn, info, blockKeys)
	if err != nil || admin == nil {
		return r, err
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

// ListNewest is Admin.List with the requirements of Find, except that f.Limit must be set, and leaves out the oldest dead letters.
func (st Store) ListNewest(ctx context.Context, conn *pgx.Conn, info table.Info, f Filter, blockKeys bool) ([]Entry, error) {
	admin, err := st.openReadOnly(ctx, conn, info, blockKeys)
	if err != nil || admin == nil {
		return nil, err
	}

	limit := f.Limit
	f.Limit = 0
	s, err := admin.Select(ctx, f)
	if err != nil || s.Len() == 0 {
		return nil, err
	}
	return admin.readEntries(ctx, admin.entriesSQL(openSQL), s.tail(limit))
}

// openReadOnly returns nil if there is no dead-letter table.
func (st Store) openReadOnly(ctx context.Context, conn *pgx.Conn, info table.Info, blockKeys bool) (*Admin, error) {
	condition, err := st.UnpublishedSQL(ctx, conn, info) // its error explains a missing privilege
	if err != nil || condition == "false" {
		return nil, err
	}

	admin := &Admin{outbox: *st.outbox, blockKeys: blockKeys, conn: conn, info: info}
	why, err := st.readColumns(ctx, conn, info, &admin.schema)
	if err != nil {
		return nil, err
	}
	if admin.schema.Columns == nil {
		return nil, &postgres.FatalError{Reason: why}
	}

	admin.schema.Keys = info.Model.Keys
	if err := postgres.Query(ctx, conn, "SELECT "+indexedSQL(), admin.Table()).Scan(&admin.schema.indexed); err != nil {
		return nil, fmt.Errorf("look up the indexes of %s: %w", admin.Table(), err)
	}
	return admin, nil
}

// Poison identifies an event that cannot be published.
type Poison struct {
	EventID string
	Topic   string // empty if the row could not be routed
	Error   string // its beginning
}

// FirstPoison returns the oldest open poison row, or zero if there is none or the table is unusable.
func (st Store) FirstPoison(ctx context.Context, conn *pgx.Conn, info table.Info) (first Poison, err error) {
	var schema Schema
	why, err := st.readColumns(ctx, conn, info, &schema)
	if why != "" || errors.As(err, new(*postgres.FatalError)) { // a session reports that
		return first, nil
	}
	if err != nil {
		return first, err
	}

	name := st.outbox.Table.DeadLetters()
	column, _ := schema.eventIDColumn()
	sql := fmt.Sprintf(`/* walrelay:first-poison */ SELECT left(concat(l.%s), 200), left(concat(letter_topic), 250), left(concat(letter_error), 300)
FROM %s l WHERE letter_done_at IS NULL AND letter_reason = 'poison'%s ORDER BY letter LIMIT 1`, column, name.SQL(), st.andInShard())
	err = postgres.Query(ctx, conn, sql).Scan(&first.EventID, &first.Topic, &first.Error)
	if err != nil && !errors.Is(err, pgx.ErrNoRows) {
		return first, fmt.Errorf("read the first dead letter of %s: %w", name, err)
	}
	return first, nil
}
