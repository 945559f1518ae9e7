package admission

import (
	"context"
	"fmt"
	"log/slog"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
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

// Existing applies RELAY_EXISTING_ROWS at the first start. The caller holds the advisory lock.
func (o Options) ApplyExisting(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if o.Existing == SkipRows {
		return o.Outbox.SkipPending(ctx, conn, info, o.Log)
	}

	n, age, err := o.Outbox.CountPending(ctx, conn, info, maxAutoRows+1)
	if err != nil {
		return err
	}
	if n == 0 {
		return nil
	}
	if n > maxAutoRows && o.Existing == AutoRows {
		return &postgres.FatalError{
			Reason: fmt.Sprintf("table %s holds more than %d unpublished rows (%s), and no relay has run on it before", o.Outbox.Table, maxAutoRows, age),
			Remedy: "set RELAY_EXISTING_ROWS=publish to publish them, or RELAY_EXISTING_ROWS=skip to mark them as published without sending them",
		}
	}

	if o.Existing == AutoRows {
		column, sent, err := o.Outbox.CountSentElsewhere(ctx, conn, info, maxAutoRows)
		if err != nil {
			return err
		}

		if sent > 0 {
			return &postgres.FatalError{
				Reason: fmt.Sprintf("table %s holds %s (%s), no relay has run on it before, "+
					"and %d of them have a timestamp in column %q: another publisher may have published them",
					o.Outbox.Table, table.FormatPending(n, false), age, sent, column),
				Remedy: fmt.Sprintf("set OUTBOX_COLUMN_PUBLISHED_AT=%s if that column records when a row was published; "+
					"or RELAY_EXISTING_ROWS=publish to publish them all, or RELAY_EXISTING_ROWS=skip to mark them as published without sending them", column),
			}
		}
	}

	o.Log.Info("publishing existing rows first", "rows", table.FormatPending(n, n > maxAutoRows), "age", age)
	return nil
}

// Unknown decides what happens to rows that predate the slot with RELAY_AFTER_PUBLISH=keep, which
// does not record what was published. At the first start, RELAY_EXISTING_ROWS decides. If the slot
// was lost later, publishing all rows would duplicate events and skipping them would lose some, so
// an operator must first run walrelay slot recover, or mark the published ones.
func (o Options) Unknown(ctx context.Context, conn *pgx.Conn, info table.Info, ranBefore bool) (publish, skip bool, err error) {
	if !ranBefore && o.Existing == PublishRows {
		// Take the initial snapshot even if the table is empty now: rows can arrive while the slot
		// is being created.
		return true, false, o.Outbox.CheckInitialSnapshot(ctx, conn, info)
	}

	n, age, err := o.Outbox.CountPending(ctx, conn, info, maxAutoRows+1)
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

// CheckExisting returns the error, if any, with which RELAY_EXISTING_ROWS=auto would refuse the
// first start. It is read-only.
func CheckExisting(ctx context.Context, conn *pgx.Conn, table table.Outbox, info table.Info) error {
	src := Options{Outbox: &table, Existing: AutoRows, Log: slog.New(slog.DiscardHandler)}
	return src.ApplyExisting(ctx, conn, info)
}
