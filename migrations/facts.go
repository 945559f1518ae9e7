package migrations

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

// facts holds what the inspection of several migrations needs, so that it is read once. A nil field has not been read.
type facts struct {
	info        *table.Info
	publication string // on which info depends
	nameTaken   *bool
	history     map[historyKey]historyRow
}

type historyKey struct {
	version int
	makes   string
}

// historyRow allows NULL, because an ORM may have rebuilt the table.
type historyRow struct {
	checksum pgtype.Text
	at       pgtype.Timestamptz
}

// facts returns what has been read so far, which is nothing while migrations are being applied.
func (o Options) facts() *facts {
	if o.known == nil {
		return new(facts)
	}
	return o.known
}

func (o Options) describe(ctx context.Context, conn *pgx.Conn) (table.Info, error) {
	known := o.facts()
	if known.info == nil || known.publication != o.Publication {
		info, err := o.relay(conn).Describe(ctx, conn)
		if err != nil {
			return info, err
		}

		known.info = &info
		known.publication = o.Publication
	}
	return *known.info, nil
}

// deadLetterNameTaken reports whether a table of the service has the name of the dead-letter table.
func (o Options) deadLetterNameTaken(ctx context.Context, conn *pgx.Conn) (bool, error) {
	known := o.facts()
	if known.nameTaken == nil {
		_, deadLetters, err := o.relay(conn).ReadAttributes(ctx, conn)
		if err != nil {
			return false, err
		}
		known.nameTaken = new(table.DeadLetterNameTaken(deadLetters))
	}
	return *known.nameTaken, nil
}

// readHistory looks up a migration in the history table, which may not exist yet.
func readHistory(ctx context.Context, conn *pgx.Conn, o Options, m Migration) (found bool, checksum string, at time.Time, err error) {
	known := o.facts()
	if known.history == nil {
		known.history, err = loadHistory(ctx, conn, o.Table.Schema)
		if err != nil {
			return false, "", at, err
		}
	}

	row, found := known.history[historyKey{m.version, m.Makes}]
	return found, row.checksum.String, row.at.Time, nil
}

func loadHistory(ctx context.Context, conn *pgx.Conn, schema string) (map[historyKey]historyRow, error) {
	exists, err := tableExists(ctx, conn, history(schema))
	if err != nil {
		return nil, err
	}

	all := make(map[historyKey]historyRow)
	if !exists {
		return all, nil
	}

	// The cast keeps the prepared statement valid if repairHistory changes the column's type.
	var key historyKey
	var row historyRow
	rows, _ := conn.Query(ctx, `select version, makes, checksum, applied_at::timestamptz from `+history(schema)+`
		where version is not null and makes is not null`)
	_, err = pgx.ForEachRow(rows, []any{&key.version, &key.makes, &row.checksum, &row.at}, func() error {
		all[key] = row
		return nil
	})
	if postgres.IsPermissionDenied(err) {
		return nil, explainHistoryDenied(ctx, conn, schema, err)
	}
	if err != nil {
		return nil, err
	}

	return all, nil
}
