package deadletter

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/decoder"
	"walrelay/postgres"
	"walrelay/postgres/settle"
	"walrelay/postgres/table"
)

// RetriedRows extends a query on the outbox (alias t) with each row's successfully retried dead
// letter. An operator may have edited the dead letter, so the published event can differ from the
// outbox row.
type RetriedRows struct {
	Join    string        // LEFT JOIN with alias "retried"; yields true, then Decoder's columns
	Decoder *decoder.Rows // nil if no dead letter has been published
}

// RetriedRows builds the join and its decoder. It requires only SELECT on the dead-letter table.
func (st Store) RetriedRows(ctx context.Context, conn *pgx.Conn, info table.Info) (r RetriedRows, err error) {
	if info.DeadLetterNameTaken {
		return r, nil
	}

	const published = "d.letter_done_at is not null and d.letter_request is distinct from 'discard'"
	name := st.outbox.Table.DeadLetters()
	var exists bool
	err = conn.QueryRow(ctx, "select to_regclass($1) is not null", name.SQL()).Scan(&exists)
	if err != nil {
		return r, fmt.Errorf("read table %s: %w", name, err)
	}
	if exists {
		if err := conn.QueryRow(ctx, "select exists (select from "+name.SQL()+" d where "+published+")").Scan(&exists); err != nil {
			return r, fmt.Errorf("read table %s: %w", name, err)
		}
	}

	if !exists {
		return r, nil
	}

	var schema Schema
	why, err := st.readColumns(ctx, conn, info, &schema)
	if err != nil {
		return r, err
	}
	if schema.Columns == nil {
		return r, &postgres.FatalError{Reason: why}
	}

	r.Decoder, err = decoder.NewRows(name, st.outbox.Columns, schema.Columns, schema.DecoderOptions)
	if err != nil {
		return r, err
	}

	r.Decoder.In(info.Definition.Zone)
	list := []string{"true as walrelay_retried"}
	for i, c := range r.Decoder.Columns() {
		list = append(list, fmt.Sprintf("%s as walrelay_%d", schema.valueSQL("d", c.Name), i))
	}

	same, err := st.sameRowSQL(&schema, info, "d")
	if err != nil {
		return r, err
	}

	r.Join = fmt.Sprintf("left join lateral (select %s from %s d where %s and %s) retried on true",
		strings.Join(list, ", "), name.SQL(), same, published)
	return r, nil
}

// UnpublishedSQL returns the condition that outbox row t has an open or discarded dead letter. The
// condition is false if the dead-letter table does not exist.
func (st Store) UnpublishedSQL(ctx context.Context, conn *pgx.Conn, info table.Info) (string, error) {
	deadLetters := st.outbox.Table.DeadLetters()
	var exists, permitted bool
	err := conn.QueryRow(ctx, `/* walrelay:held */
		select l.oid is not null, coalesce(has_table_privilege(l.oid, 'SELECT'), false) from (select to_regclass($1)::oid as oid) l`,
		deadLetters.SQL()).Scan(&exists, &permitted)
	switch {
	case err != nil:
		return "", fmt.Errorf("look up table %s: %w", deadLetters, err)
	case !exists, info.DeadLetterNameTaken:
		return "false", nil
	case !permitted:
		return "", &postgres.FatalError{
			Reason: fmt.Sprintf("role %q lacks SELECT on the dead-letter table %s", st.outbox.Database.User, deadLetters),
			Remedy: postgres.ShowSQL("GRANT SELECT ON %s TO %s", deadLetters.SQL(), postgres.Ident(st.outbox.Database.User)),
		}
	}

	var table Schema
	if _, err := st.readColumns(ctx, conn, info, &table); err != nil {
		return "", err
	}

	same, err := st.sameRowSQL(&table, info, "d")
	if err != nil {
		return "", err
	}

	return fmt.Sprintf("exists (select from %s d where %s and (d.letter_done_at is null or d.letter_request = 'discard'))", deadLetters.SQL(), same), nil
}

// OutboxRow locates the original of a dead letter, for statements that an operator runs.
type OutboxRow struct {
	Table   string            // quoted
	Key     []Field           // the columns that identify the row
	Columns map[string]string // the outbox's columns, by the names that Admin.Row gives them
}

// OutboxRow returns the outbox row of a dead letter, or nil if it was deleted, the event is a logical
// message, or the outbox is unreadable.
func (a *Admin) OutboxRow(ctx context.Context, deadLetter int64) (*OutboxRow, error) {
	same, err := For(&a.outbox).sameRowSQL(&a.schema, a.info, "d")
	if err != nil {
		return nil, err
	}

	keys := a.info.Model.Keys
	id := Field{Name: keys.ID.Name}
	secondaryKey := Field{Name: keys.SecondaryKey.Name}
	err = postgres.Query(ctx, a.conn, fmt.Sprintf("select t.%s::text, t.%s::text from %s d join %s t on %s where d.letter = $1",
		postgres.Ident(id.Name), postgres.Ident(secondaryKey.Name), a.Table(), a.outbox.Table.SQL(), same), deadLetter).Scan(&id.Value, &secondaryKey.Value)
	if errors.Is(err, pgx.ErrNoRows) || postgres.IsRefused(a.conn, err) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("find the outbox row of the dead letter: %w", err)
	}

	row := &OutboxRow{Table: a.outbox.Table.SQL(), Key: []Field{id}, Columns: map[string]string{}}
	if secondaryKey.Name != id.Name && secondaryKey.Value != nil {
		row.Key = append(row.Key, secondaryKey)
	}

	for _, attribute := range a.schema.outbox {
		row.Columns[cmp.Or(a.schema.pairs[attribute.Name].Name, attribute.Name)] = attribute.Name
	}

	return row, nil
}

// sameRowSQL returns the condition that the dead letter with an alias belongs to outbox row t.
func (st Store) sameRowSQL(table *Schema, info table.Info, alias string) (string, error) {
	var equal []string
	for _, key := range slices.Compact([]settle.Key{info.Model.Keys.ID, info.Model.Keys.SecondaryKey}) {
		if column, paired := table.pairs[key.Name]; paired {
			equal = append(equal, key.Operators.Equal(alias+"."+postgres.Ident(column.Name), "t."+postgres.Ident(key.Name)))
		}
	}

	if len(equal) == 0 {
		return "", fmt.Errorf("table %s has no column %q: check OUTBOX_COLUMN_ID", st.outbox.Table.DeadLetters(), info.Model.Keys.ID.Name)
	}
	return strings.Join(equal, " and ") + table.andCurrentGeneration(alias, info), nil
}
