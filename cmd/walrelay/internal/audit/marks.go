package audit

import (
	"context"
	"fmt"
	"time"

	"walrelay/checkpoint"
	"walrelay/cmd/walrelay/internal/reader"
	"walrelay/postgres"
	"walrelay/postgres/state"
)

// marks describes what the table shows about the publication of its rows.
type marks struct {
	keeps bool      // published rows can look pending
	since time.Time // only a later published_at tells when its row was sent

	changed time.Time // see state.Marking

	history     state.Eras  // of the leaders' settings
	otherTopics state.Spans // when a leader had other topics or another format than the audit
}

// decideMarks takes the audit's own setting, and those of the last leader of each shard, which are zero if unknown.
func decideMarks(own checkpoint.AfterPublish, stored []state.Settings, hasPublishedAt bool) (m marks) {
	var latest state.Marking
	for _, s := range stored {
		showsMarks := s.AfterPublish == string(checkpoint.Mark) && hasPublishedAt
		m.keeps = m.keeps || s.Keeps() || own == checkpoint.Keep && !showsMarks
		latest = latest.Latest(s.Marking)
	}

	m.since = latest.Since
	m.changed = latest.Changed
	return m
}

// dates reports whether a published_at, in Unix microseconds, tells when its row was sent.
func (m marks) dates(publishedAt int64) bool { return !m.keeps && publishedAt > m.since.UnixMicro() }

// rerouted reports whether a row may have been marked with other topics or another format.
func (m marks) rerouted(row *reader.Row) bool { return m.otherTopics.Overlap(markedBetween(row)) }

// markedBetween returns the time of the mark twice. A row without one can have been published at any time since its creation.
func markedBetween(row *reader.Row) (from, to time.Time) {
	first := row.PublishedAt
	if first == reader.NoTime {
		first = row.At
	}
	if first == reader.NoTime {
		first = 0
	}
	return time.UnixMicro(first), time.UnixMicro(row.PublishedAt)
}

func (a *audit) readMarks(ctx context.Context, rd *reader.Reader) (marks, error) {
	records, err := state.SettingsOf(rd.Outbox).ReadRecords(ctx, rd.Conn, rd.Server)
	if err != nil {
		return marks{}, err
	}

	var stored []state.Settings
	for _, r := range records {
		stored = append(stored, r.Settings)
	}

	m := decideMarks(a.o.AfterPublish, stored, rd.Server.HasPublishedAt)
	if a.absent == nil { // a recovery must find each row with these settings, or publish it
		m.history = state.ErasOf(records)
		m.otherTopics = m.history.OtherTopics(rd.Outbox.Choices.Profile)
	}

	m.keeps = m.keeps || a.absent != nil
	if m.keeps || !rd.Server.HasPublishedAt {
		return m, nil
	}

	// A column that was added with a default, as by migrate mark of release 0.6.0, has that value in all older rows.
	var added *time.Time
	err = postgres.Query(ctx, rd.Conn, `/* walrelay:marks-default */
SELECT max((attmissingval::text::timestamptz[])[1]) FROM pg_attribute
WHERE (attrelid = $1::oid OR attrelid IN (SELECT relid FROM pg_partition_tree($1::oid::regclass)))
  AND attname = $2 AND atthasmissing AND atttypid = 'timestamptz'::regtype AND attmissingval::text NOT LIKE '%infinity%'`,
		rd.Server.TableOID, rd.Outbox.Columns.PublishedAt).Scan(&added)
	if err != nil {
		return m, fmt.Errorf("read the default of column %q: %w", rd.Outbox.Columns.PublishedAt, err)
	}
	if added != nil && added.After(m.since) && added.Before(time.Now()) {
		m.since = *added
	}

	return m, nil
}

// markedRows returns the SQL condition that row t counts as published although it is not pending. With keep as
// the audit's own setting, a mark excludes a row, unless the relay is known to mark.
func (a *audit) markedRows(rd *reader.Reader) (string, error) {
	canShow := rd.Server.HasPublishedAt || rd.Server.Model.PublishedStateSQL("t") != ""
	if a.o.AfterPublish == checkpoint.Delete || a.marks.keeps && (a.o.AfterPublish == checkpoint.Keep || !canShow) {
		return "false", nil
	}
	return rd.MarkedRows()
}
