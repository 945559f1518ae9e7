package table

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres"
)

// Reidentify converts a list of published rows that was made while another column was the secondary key,
// by looking them up. It omits those that it cannot verify, which risks a duplicate but no loss.
func (o *Outbox) Reidentify(ctx context.Context, conn *pgx.Conn, info Info, rows []checkpoint.Pending) ([]checkpoint.Pending, error) {
	var ids []string
	for _, p := range rows {
		if o.hasFormerKey(info, p.Row) {
			ids = append(ids, p.Row.ID())
		}
	}

	if len(ids) == 0 {
		return rows, nil
	}

	found, err := o.readKeys(ctx, conn, info, ids)
	if err != nil {
		return nil, fmt.Errorf("look up published rows by their former keys: %w", err)
	}

	former := info
	former.Model.Keys.SecondaryKey = info.Model.Keys.ID

	generation, err := o.ReadIDGeneration(ctx, conn, former, "")
	if err != nil {
		return nil, err
	}

	var converted []checkpoint.Pending
	for _, p := range rows {
		id, secondary := p.Row.Keys()
		switch keys := found[id]; {
		case !o.hasFormerKey(info, p.Row):
		case slices.Contains(keys, secondary) && (secondary != id || p.Row.Generation() == generation.Value):
			p.Row = info.Model.Keys.Row(id, keys[0]).WithOrigin(info.IDGeneration.Value, 0)
		case p.Row.Text == "" || !o.hasTextEventID(info) || secondary != id && MessageIDLimit(info.Model.Keys.SecondaryKey) == 0:
			continue // otherwise it may be an event id that only looks like a former key
		}

		converted = append(converted, p)
	}

	return converted, nil
}

// hasTextEventID reports whether the secondary key is an event id that checkpoint.Row stores as text.
func (o *Outbox) hasTextEventID(info Info) bool {
	keys := info.Model.Keys
	return keys.SecondaryKey != keys.ID && keys.SecondaryKey.Name == o.Columns.EventID && !keys.IsCompact()
}

// hasFormerKey reports whether the secondary key of a row looks like a value of another column.
func (o *Outbox) hasFormerKey(info Info, row checkpoint.Row) bool {
	keys := info.Model.Keys
	if keys.IsCompact() || row.Text == "" {
		return keys.IsCompact() != (row.Text == "")
	}

	id, secondary := row.Keys()
	switch {
	case keys.SecondaryKey == keys.ID:
		return secondary != id
	case o.hasTextEventID(info):
		return row.Event() == id
	}

	return secondary == id || row.Event() != id
}

// readKeys returns, by row id, the secondary key of each row followed by the values that can have been it.
func (o *Outbox) readKeys(ctx context.Context, conn *pgx.Conn, info Info, ids []string) (map[string][]string, error) {
	keys := info.Model.Keys
	var values []string
	for _, name := range []string{keys.SecondaryKey.Name, keys.ID.Name, o.Columns.CreatedAt, o.Columns.EventID} {
		if info.HasColumn(name) {
			values = append(values, "format('%s', "+postgres.Ident(name)+")") // unlike a cast, it prints a value as pgoutput does
		}
	}

	found := make(map[string][]string)
	var row []string
	err := postgres.Query(ctx, conn, fmt.Sprintf("/* walrelay:former-keys */ SELECT ARRAY[%s] FROM %s WHERE %s AND %s IS NOT NULL",
		strings.Join(values, ", "), o.Table.SQL(), info.Model.IDInSQL(postgres.Ident(keys.ID.Name), "$1::text[]::"+info.Model.IDArrayType()),
		postgres.Ident(keys.SecondaryKey.Name))+o.GuardSQL("AND"), ids).
		ForEach([]any{&row}, func() error { found[row[1]] = slices.Clone(row); return nil })
	if postgres.IsInvalidValue(err) { // the role may not read the table, or the row id has another type
		return nil, nil
	}

	return found, err
}
