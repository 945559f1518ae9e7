package admission

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/postgres/tablecheck"
)

// ExistingRows selects what happens to rows that are pending at the first start.
type ExistingRows string

const (
	AutoRows    ExistingRows = "auto"    // publish up to 10,000; refuse to start with more
	PublishRows ExistingRows = "publish" // publish all
	SkipRows    ExistingRows = "skip"    // mark as published without publishing
)

const (
	// maxAutoRows is the largest initial backlog that is published without confirmation. A larger
	// one may be an archive or belong to another publisher, and publishing cannot be undone.
	maxAutoRows = 10_000
)

// checkPublishing makes the refusals of a first start that publishes the existing rows. It examines the rows before it
// asks Kafka, so that the events that are written meanwhile are not counted.
func (o Options) checkPublishing(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	b, err := o.readBacklog(ctx, conn, info)
	if err != nil {
		return err
	}

	if o.Existing == AutoRows {
		if err := o.checkBacklog(ctx, conn, info, b); err != nil {
			return err
		}
	}
	if err := o.checkTopics(ctx, conn, info); err != nil {
		return err
	}

	o.announce(b)
	return nil
}

// checkAbandoned repeats the refusals of RELAY_EXISTING_ROWS=auto, because another publisher may have gone on since the
// trial. It does not skip again, because the rows may as well be events that nobody has sent.
func (o Options) checkAbandoned(ctx context.Context, conn *pgx.Conn, info table.Info, history string) error {
	if o.Existing == PublishRows || o.Outbox.AfterPublish == checkpoint.Keep {
		return nil
	}

	b, err := o.readBacklog(ctx, conn, info)
	if err != nil {
		return err
	}

	b.history = history
	b.skip = "skip them with this statement, because RELAY_EXISTING_ROWS=skip applies only once:" + o.skipSQL(info, "")
	err = o.checkBacklog(ctx, conn, info, b)
	if refusal, refused := errors.AsType[*postgres.FatalError](err); refused {
		refusal.Remedy += "if the relay has a slot, run " + o.Outbox.Command("slot drop") + " after the statement, because a stream also sends marked rows"
	}
	if err != nil {
		return err
	}

	o.announce(b)
	return nil
}

// backlog is the pending rows of a table that no relay has published.
type backlog struct {
	rows int // up to maxAutoRows+1
	age  string

	// Parts of a refusal.
	history string
	skip    string
}

func (o Options) readBacklog(ctx context.Context, conn *pgx.Conn, info table.Info) (b backlog, err error) {
	b.history = "no relay has run on it before"
	b.skip = "set RELAY_EXISTING_ROWS=skip to mark them as published without sending them"
	b.rows, b.age, err = countPending(ctx, conn, o.Outbox, info, maxAutoRows+1)
	return b, err
}

func (o Options) announce(b backlog) {
	if b.rows > 0 {
		o.Log.Info("publishing existing rows first", "rows", table.FormatPending(b.rows, b.rows > maxAutoRows), "age", b.age)
	}
}

// checkBacklog makes the refusals of RELAY_EXISTING_ROWS=auto.
func (o Options) checkBacklog(ctx context.Context, conn *pgx.Conn, info table.Info, b backlog) error {
	if b.rows == 0 {
		return nil
	}
	if b.rows > maxAutoRows {
		return &postgres.FatalError{
			Reason: fmt.Sprintf("table %s holds more than %d unpublished rows (%s), and %s", o.Outbox.Table, maxAutoRows, b.age, b.history),
			Remedy: "set RELAY_EXISTING_ROWS=publish to publish them, or " + b.skip,
		}
	}

	situation := fmt.Sprintf("table %s holds %s (%s), %s", o.Outbox.Table, table.FormatPending(b.rows, false), b.age, b.history)
	column, sent, err := countSentElsewhere(ctx, conn, o.Outbox, info, maxAutoRows)
	if err != nil {
		return err
	}
	if sent > 0 {
		return &postgres.FatalError{
			Reason: fmt.Sprintf("%s, and %d of them have a timestamp in column %q: another publisher may have published them", situation, sent, column),
			Remedy: fmt.Sprintf("set OUTBOX_COLUMN_PUBLISHED_AT=%s if that column records when a row was published; "+
				"or RELAY_EXISTING_ROWS=publish to publish them all, or %s", column, b.skip),
		}
	}

	return o.checkOvertaken(ctx, conn, info, situation)
}

// skipSQL shows the statement that settles the pending rows l of all shards without publishing them. and narrows its condition.
func (o Options) skipSQL(info table.Info, and string) string {
	if filter := info.Definition.PublicationFilter; filter != "" { // the other rows may be another publisher's
		and = " AND " + filter + and
	}

	if info.MarkSQL() == "" {
		return postgres.ShowSQL("DELETE FROM %s l WHERE %s%s", o.Outbox.Table.SQL(), info.Model.PendingSQL("l"), and)
	}
	return postgres.ShowSQL("UPDATE %s l SET %s WHERE %s%s", o.Outbox.Table.SQL(), info.MarkSQL(), info.Model.PendingSQL("l"), and)
}

// Unknown decides what happens to rows that predate the slot with RELAY_AFTER_PUBLISH=keep, which
// does not record what was published. At the first start, RELAY_EXISTING_ROWS decides. If the slot
// was lost later, publishing all rows would duplicate events and skipping them would lose some, so
// an operator must first run walrelay slot recover, or mark the published ones.
func (o Options) Unknown(ctx context.Context, conn *pgx.Conn, info table.Info, ranBefore bool) (publish, skip bool, err error) {
	if !ranBefore && o.Existing == PublishRows {
		// Take the initial snapshot even if the table is empty now: rows can arrive while the slot
		// is being created.
		return true, false, tablecheck.CheckInitialSnapshot(ctx, conn, o.Outbox, info)
	}

	n, age, err := countPending(ctx, conn, o.Outbox, info, maxAutoRows+1)
	if err != nil {
		return false, false, err
	}
	if n == 0 {
		return false, false, nil
	}

	rows := fmt.Sprintf("%d rows", n)
	if n == 1 {
		rows = "1 row"
	}
	if n > maxAutoRows {
		rows = fmt.Sprintf("more than %d rows", maxAutoRows)
	}

	if !ranBefore {
		o.Log.Warn("publishing starts from now: existing rows are skipped", "rows", rows, "age", age,
			"remedy", "to publish them too: stop the relay, run "+o.Outbox.Command("slot drop")+" and"+postgres.ShowSQL("%s", state.For(o.Outbox).ResetSQL())+
				"then start walrelay with RELAY_EXISTING_ROWS=publish (that duplicates the events published meanwhile, "+
				"and loses unpublished logical messages and events whose rows are deleted)")
		return false, true, nil
	}

	if o.Existing == PublishRows && info.HasPublishedAt {
		publish, err = state.MarkedByHand(ctx, conn, o.Outbox, info)
		if err != nil {
			return publish, false, err
		}
		if publish {
			return publish, false, nil
		}
	}

	remedy := "run " + o.Outbox.Command("slot recover") + ", which finds the rows that Kafka lacks, and start walrelay again"
	if o.Outbox.MessagePrefix != "" {
		remedy += "; the logical messages that the slot held cannot be recovered, so the application must resend them"
	}

	return false, false, &postgres.FatalError{
		Reason: fmt.Sprintf("the slot of table %s is gone, and it holds %s (%s) that are not marked: "+
			"RELAY_AFTER_PUBLISH=keep does not record which are on Kafka", o.Outbox.Table, rows, age),
		Remedy: remedy,
	}
}

// CheckLostSlot returns the error, if any, with which a relay with RELAY_AFTER_PUBLISH=keep would
// refuse to continue after losing its slot. It is read-only.
func CheckLostSlot(ctx context.Context, conn *pgx.Conn, table table.Outbox, info table.Info, existing ExistingRows) error {
	src := Options{Outbox: &table, Existing: existing, Log: slog.New(slog.DiscardHandler)}
	_, _, err := src.Unknown(ctx, conn, info, true)
	return err
}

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
// are not skipped, whatever their ids.
func skipPending(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, log *slog.Logger) error {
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
	lastLog := time.Now()
	err = pgx.BeginTxFunc(ctx, reader, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly}, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, read); err != nil {
			return err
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
