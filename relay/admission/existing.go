package admission

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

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

// applyExisting makes the refusals of the first start, and then applies RELAY_EXISTING_ROWS. It examines the rows before it
// asks Kafka, so that the events that are written meanwhile are neither counted nor skipped.
func (o Options) applyExisting(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	checkTopics := func() error { return o.checkTopics(ctx, conn, info) }
	if o.Existing == SkipRows {
		return skipPending(ctx, conn, o.Outbox, info, o.Log, checkTopics)
	}

	b, err := o.readBacklog(ctx, conn, info)
	if err != nil {
		return err
	}

	if o.Existing == AutoRows {
		if err := o.checkBacklog(ctx, conn, info, b); err != nil {
			return err
		}
	}
	if err := checkTopics(); err != nil {
		return err
	}

	o.announce(b)
	return nil
}

// checkAbandoned repeats the refusals of RELAY_EXISTING_ROWS=auto, because another publisher may have gone on since the
// trial. It does not skip again, because the rows may as well be events that nobody has sent.
func (o Options) checkAbandoned(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if o.Existing == PublishRows || o.Outbox.AfterPublish == checkpoint.Keep {
		return nil
	}

	b, err := o.readBacklog(ctx, conn, info)
	if err != nil {
		return err
	}

	b.history = "no relay has published it, or run in the last hour"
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

	overtaken, err := countOvertaken(ctx, conn, o.Outbox, info)
	if postgres.IsRefused(conn, err) && !postgres.IsLockTimeout(err) { // a table that is too large to search must still start
		o.Log.Warn("cannot check whether existing rows would follow newer events of their keys", "error", err)
		return nil
	}
	if err != nil || overtaken == 0 {
		return err
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("%s, and %d of them would follow newer events: their keys have published rows that were created over an hour later",
			situation, overtaken),
		Remedy: "set RELAY_EXISTING_ROWS=publish to publish them all, or leave out just those rows with" + o.skipSQL(info, " AND "+overtakenSQL(o.Outbox, info)),
	}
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
		publish, err = state.For(o.Outbox).MarkedByHand(ctx, conn, info)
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
