package table

import (
	"context"
	"fmt"
	"log/slog"
	"regexp"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

const skipBatch = 5000 // rows per UPDATE in SkipPending

// CountPending counts up to limit pending rows and describes their age.
func (o *Outbox) CountPending(ctx context.Context, conn *pgx.Conn, info Info, limit int) (n int, age string, err error) {
	created := "NULL::timestamptz"
	if info.HasColumn(o.Columns.CreatedAt) {
		created = EventTimeSQL(postgres.Ident(o.Columns.CreatedAt))
	}

	order, err := o.indexedOrderSQL(ctx, conn, info)
	if err != nil {
		return 0, "", err
	}

	var oldest *time.Time
	err = postgres.Prepared(ctx, conn,
		fmt.Sprintf("/* walrelay:existing */ SELECT count(*), min(at) FROM (SELECT %s AS at FROM %s l WHERE %s %s LIMIT %d) t",
			created, o.Table.SQL(), o.PendingSQL(info), order, limit)).Scan(&n, &oldest)
	if postgres.IsPermissionDenied(err) {
		return 0, "", o.PrivilegeError("SELECT", err)
	}
	if err != nil {
		return 0, "", fmt.Errorf("count existing rows: %w", err)
	}

	age = "of unknown age"
	if oldest != nil {
		age = "the oldest from " + oldest.UTC().Format(time.RFC3339)
		if n == limit && order == "" {
			age += " or earlier"
		}
	}

	return n, age, nil
}

// indexedOrderSQL returns an ORDER BY clause over the alias l that makes the planner read the pending rows from their index.
// It returns "" if there is no such index, because a query would then read and sort all rows before it applies its LIMIT.
func (o *Outbox) indexedOrderSQL(ctx context.Context, conn *pgx.Conn, info Info) (string, error) {
	column := o.PollColumn(info)
	missing, err := o.MissingPollIndex(ctx, conn, info)
	if err != nil && !postgres.IsRefused(conn, err) { // the caller's own query reports a refusal
		return "", err
	}
	if err != nil || missing != "" || column == "" {
		return "", nil
	}
	return "ORDER BY l." + postgres.Ident(column), nil
}

// HasPublishedRows reports whether any row is marked as published. If none is, it reads the whole table.
func (o *Outbox) HasPublishedRows(ctx context.Context, conn *pgx.Conn, info Info) (found bool, err error) {
	err = conn.QueryRow(ctx, fmt.Sprintf("SELECT EXISTS (SELECT FROM %s WHERE (%s) IS NOT TRUE AND %s)",
		o.Table.SQL(), info.Model.PendingSQL(""), info.Model.OwnSQL(""))).Scan(&found)
	if err != nil {
		return false, fmt.Errorf("look for published rows: %w", err)
	}
	return found, nil
}

// CheckSkippable returns a *postgres.FatalError if the table has no column that SkipPending could set.
func (o *Outbox) CheckSkippable(info Info) error {
	if info.MarkSQL() != "" {
		return nil
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("RELAY_EXISTING_ROWS=skip marks rows, and table %s has no column %q", o.Table, o.Columns.PublishedAt),
		Remedy: "delete the rows to skip and unset RELAY_EXISTING_ROWS, or add the column",
	}
}

// SkipPending marks all pending rows as published without publishing them. It reads their ids from
// one snapshot on a second connection and updates them in batches, so rows that commit meanwhile
// are not skipped, whatever their ids. It calls check after it has taken the snapshot, and marks nothing if that fails.
func (o *Outbox) SkipPending(ctx context.Context, conn *pgx.Conn, info Info, log *slog.Logger, check func() error) error {
	if err := o.CheckSkippable(info); err != nil {
		return err
	}

	reader, err := postgres.Connect(ctx, o.Database, 0)
	if err != nil {
		return err
	}
	defer reader.Close(context.WithoutCancel(ctx))

	id := pgx.Identifier{o.Columns.ID}.Sanitize()
	pending := o.PendingSQL(info)
	read := fmt.Sprintf("/* walrelay:skip-read */ DECLARE skipped NO SCROLL CURSOR FOR SELECT l.%s::text FROM %s l WHERE %s", id, o.Table.SQL(), pending)
	write := fmt.Sprintf("/* walrelay:skip */ UPDATE %s SET %s WHERE %s AND %s",
		o.Table.SQL(), info.MarkSQL(), info.Model.IDInSQL(id, "$1::text[]::"+info.Model.IDArrayType()), pending+o.GuardSQL("AND"))
	var skipped int64
	var refusal error
	lastLog := time.Now()
	err = pgx.BeginTxFunc(ctx, reader, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly}, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, read); err != nil {
			return err
		}

		refusal = check()
		if refusal != nil {
			return nil
		}

		for {
			ids, err := postgres.Collect(postgres.Prepared(ctx, reader, fmt.Sprintf("FETCH %d FROM skipped", skipBatch)), pgx.RowTo[string])
			if err != nil {
				return err
			}
			if len(ids) == 0 {
				return nil
			}

			tag, err := postgres.Write(ctx, conn, write, ids)
			if err != nil {
				return err
			}

			skipped += tag.RowsAffected()
			if time.Since(lastLog) > 5*time.Second {
				lastLog = time.Now()
				log.Info("marking existing rows to skip them", "rows", skipped)
			}
		}
	})
	if err != nil {
		return fmt.Errorf("mark existing rows: %w", err)
	}
	if refusal != nil {
		return refusal
	}

	log.Warn("existing rows were skipped: they are marked as published but were not sent to Kafka", "rows", skipped)
	return nil
}

// sentName matches names of columns that probably record when a row was sent.
var sentName = regexp.MustCompile(`(?i)publish|sent|process|dispatch|deliver`)

// CountSentElsewhere looks for signs of another publisher. It returns a timestamp column with a
// name like sent_at, and the number of rows among the first limit pending ones in which it is set.
func (o *Outbox) CountSentElsewhere(ctx context.Context, conn *pgx.Conn, info Info, limit int) (column string, rows int, err error) {
	times, err := o.timestampColumns(ctx, conn, info)
	if err != nil {
		return "", 0, err
	}

	order, err := o.indexedOrderSQL(ctx, conn, info)
	if err != nil {
		return "", 0, err
	}

	for _, column := range times {
		if !sentName.MatchString(column) {
			continue
		}

		err := postgres.Prepared(ctx, conn, fmt.Sprintf("/* walrelay:sent */ SELECT count(at) FROM (SELECT %s AS at FROM %s l WHERE %s %s LIMIT %d) t",
			postgres.Ident(column), o.Table.SQL(), o.PendingSQL(info), order, limit)).Scan(&rows)
		if err != nil {
			return "", 0, fmt.Errorf("count the rows in which %s is set: %w", column, err)
		}
		if rows > 0 {
			return column, rows, nil
		}
	}

	return "", 0, nil
}

// FormatPending formats a count of pending rows for a message. If capped, n is a lower bound.
func FormatPending(n int, capped bool) string {
	switch {
	case n == 1:
		return "1 unpublished row"
	case capped:
		return fmt.Sprintf("at least %d unpublished rows", n)
	}
	return fmt.Sprintf("%d unpublished rows", n)
}
