package admission

import (
	"context"
	"fmt"
	"log/slog"
	"regexp"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/decoder"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

const skipBatch = 5000 // rows per UPDATE in skipPending

// countPending counts up to limit pending rows and describes their age.
func countPending(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, limit int) (n int, age string, err error) {
	created := "NULL::timestamptz"
	if info.HasColumn(o.Columns.CreatedAt) {
		created = table.EventTimeSQL(postgres.Ident(o.Columns.CreatedAt))
	}

	order, err := indexedOrderSQL(ctx, conn, o, info)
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
func indexedOrderSQL(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (string, error) {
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

// skipPending marks all pending rows as published without publishing them. It reads their ids from
// one snapshot on a second connection and updates them in batches, so rows that commit meanwhile
// are not skipped, whatever their ids. It calls check after it has taken the snapshot, and marks nothing if that fails.
func skipPending(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, log *slog.Logger, check func() error) error {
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

// countSentElsewhere looks for signs of another publisher. It returns a timestamp column with a
// name like sent_at, and the number of rows among the first limit pending ones in which it is set.
func countSentElsewhere(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, limit int) (column string, rows int, err error) {
	times, err := o.TimestampColumns(ctx, conn, info)
	if err != nil {
		return "", 0, err
	}

	order, err := indexedOrderSQL(ctx, conn, o, info)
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

// overtakenMargin exceeds the time by which a publisher's retries and concurrent batches reorder the rows of a key.
const overtakenMargin = "interval '1 hour'"

// overtakenSQL returns the SQL condition that the key of row l has a published row that was created over an hour later.
// It returns "" if the table has no key or no created_at.
func overtakenSQL(o *table.Outbox, info table.Info) string {
	key := entitySQL(o, info)
	if key == "" || !info.HasColumn(o.Columns.CreatedAt) {
		return ""
	}

	// The table is read once, whatever its statistics and however many rows a key has: IS TRUE makes the planner hash the keys.
	created := table.EventTimeSQL("l." + postgres.Ident(o.Columns.CreatedAt))
	newest := fmt.Sprintf("SELECT %[1]s, max(%[2]s) FROM %[3]s l WHERE %[4]s AND (%[1]s IN (SELECT %[1]s FROM %[3]s l WHERE %[5]s)) IS TRUE GROUP BY 1",
		key, created, o.Table.SQL(), o.MarkedSQL(info), info.Model.PendingSQL("l"))
	return fmt.Sprintf("EXISTS (SELECT FROM (%s) newest (key, at) WHERE newest.key = %s AND newest.at > %s + %s)", newest, key, created, overtakenMargin)
}

// entitySQL returns an expression for the record key of row l, or "" if the table has none. It is NULL for a row without
// a key, and includes the aggregate type and the topic, because order 42 and customer 42 are unrelated.
func entitySQL(o *table.Outbox, info table.Info) string {
	texts := func(names ...string) (list []string) {
		for _, name := range names {
			if at, path := decoder.Locate(info.Columns, name); at >= 0 {
				list = append(list, table.TextSQL("l."+postgres.Ident(info.Columns[at].Name), info.Columns[at].TypeOID, path))
			}
		}
		return list
	}

	keys := texts(o.Columns.PartitionKey, o.Columns.AggregateID)
	if o.IgnoresPartitionKey {
		keys = texts(o.Columns.AggregateID)
	}
	if len(keys) == 0 {
		return ""
	}

	key := "nullif(coalesce(" + strings.Join(keys, ", ") + "), '')"
	if scope := texts(o.Columns.AggregateType, o.Columns.Topic); len(scope) > 0 {
		key += " || concat(' ', " + strings.Join(scope, ", ' ', ") + ")"
	}
	return key
}

// countOvertaken counts the pending rows that satisfy overtakenSQL. If one is over an hour old, it can read the whole table.
func countOvertaken(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (rows int, err error) {
	overtaken := overtakenSQL(o, info)
	if overtaken == "" {
		return 0, nil
	}

	old := fmt.Sprintf("%s l WHERE %s AND l.%s < now() - %s", o.Table.SQL(), o.PendingSQL(info), postgres.Ident(o.Columns.CreatedAt), overtakenMargin)
	err = postgres.Once(ctx, conn,
		fmt.Sprintf("/* walrelay:overtaken */ SELECT CASE WHEN EXISTS (SELECT FROM %[1]s) THEN (SELECT count(*) FROM %[1]s AND %[2]s) ELSE 0 END", old, overtaken)).
		Scan(&rows)
	if err != nil {
		return 0, fmt.Errorf("look for pending rows that newer events have overtaken: %w", err)
	}
	return rows, nil
}
