package outbox

import (
	"context"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// PgxCopyTx is the subset of pgx.Tx that AppendAll uses.
type PgxCopyTx interface {
	CopyFrom(ctx context.Context, table pgx.Identifier, columns []string, rows pgx.CopyFromSource) (int64, error)
}

// AppendAll writes the events in order with one COPY and returns their ids. If one event is
// invalid, none is written.
func (a *Appender) AppendAll(ctx context.Context, tx PgxCopyTx, drafts []Draft) ([]EventID, error) {
	rows, ids, err := a.rows(ctx, drafts)
	if err != nil {
		return nil, err
	}
	if len(rows) == 0 {
		return nil, nil
	}

	names, filled := a.usedColumns(rows)
	row := append(make([]any, len(filled)), a.statusValues...)
	next := 0
	source := pgx.CopyFromFunc(func() ([]any, error) {
		if next == len(rows) {
			return nil, nil
		}

		for i, field := range filled {
			row[i] = rows[next][field]
			// In binary COPY, pgx can encode []byte for every supported payload type.
			if text, ok := row[i].(string); ok && field == payloadField {
				row[i] = []byte(text)
			} else if ok && field == keyField {
				row[i] = payloadText(text)
			}
		}

		row[0] = ids[next]
		next++
		return row, nil
	})
	if _, err := tx.CopyFrom(ctx, pgx.Identifier{a.table.Schema, a.table.Name}, names, source); err != nil {
		if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Where != "" {
			return nil, fmt.Errorf("append %d events: %w: %s", len(drafts), err, pg.Where) // Where has the row number
		}
		return nil, fmt.Errorf("append %d events: %w", len(drafts), err)
	}

	return ids, nil
}

// statementRows limits the events per INSERT, to stay below PostgreSQL's 65,535 parameters.
const statementRows = 512

// AppendAllSQL is AppendAll for database/sql, which lacks COPY. It inserts up to 512 events per
// statement, so the caller must roll back after an error.
func (a *Appender) AppendAllSQL(ctx context.Context, tx SQLTx, drafts []Draft) ([]EventID, error) {
	rows, ids, err := a.rows(ctx, drafts)
	if err != nil {
		return nil, err
	}

	names, filled := a.usedColumns(rows)
	for i, name := range names {
		names[i] = pgx.Identifier{name}.Sanitize()
	}

	// All keys are sent alike, to limit the number of different statements.
	inHex := slices.ContainsFunc(rows, func(row fields) bool { return needsHex(row[keyField]) })
	for len(rows) > 0 {
		// Batch sizes are powers of two because drivers cache a prepared statement per query text.
		n := min(statementRows, 1<<(bits.Len(uint(len(rows)))-1))
		var query strings.Builder
		fmt.Fprintf(&query, "INSERT INTO %s (%s) VALUES ", a.table.SQL(), strings.Join(names, ", "))

		args := make([]any, 0, n*len(filled))
		for i, row := range rows[:n] {
			for j, field := range filled {
				value := row[field]
				param := "$" + strconv.Itoa(len(args)+1)
				if field == payloadField {
					value = payloadArgument(value)
				} else if field == keyField && inHex {
					value = hexKey(value)
					param = a.hexKeySQL(param)
				}

				args = append(args, value)
				switch {
				case j > 0:
					query.WriteString(", ")
				case i > 0:
					query.WriteString("), (")
				default:
					query.WriteString("(")
				}

				query.WriteString(param)
			}

			for _, value := range a.statusValues {
				args = append(args, value)
				fmt.Fprintf(&query, ", $%d", len(args))
			}
		}

		query.WriteString(")")
		if _, err := tx.ExecContext(ctx, query.String(), args...); err != nil {
			return nil, fmt.Errorf("append %d events: %w", len(drafts), err)
		}
		rows = rows[n:]
	}

	return ids, nil
}

func (a *Appender) rows(ctx context.Context, drafts []Draft) ([]fields, []EventID, error) {
	rows := make([]fields, len(drafts))
	ids := make([]EventID, len(drafts))
	trace := a.trace(ctx)
	for i, d := range drafts {
		var err error
		rows[i], ids[i], err = a.tableRow(d, trace)
		if err != nil {
			return nil, nil, fmt.Errorf("append event %d of %d, %q: %w", i+1, len(drafts), d.EventType, err)
		}
	}
	return rows, ids, nil
}

// usedColumns returns the names and field indexes of the columns that at least one row uses; the
// table may lack the others. The names end with the status columns.
func (a *Appender) usedColumns(rows []fields) (names []string, indexes []int) {
	for field, name := range a.names() {
		if field <= payloadField || slices.ContainsFunc(rows, func(row fields) bool { return row[field] != nil }) {
			names = append(names, name)
			indexes = append(indexes, field)
		}
	}
	return append(names, a.statusColumns...), indexes
}
