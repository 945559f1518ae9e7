package replay

import (
	"context"
	"fmt"
	"math"
	"strconv"
	"time"

	"walrelay/checkpoint"
	"walrelay/cmd/walrelay/internal/reader"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/router"
)

// Survey describes the rows that a replay will publish.
type Survey struct {
	Published   int64            // matching rows that are published
	Unpublished int64            // matching rows that are pending, dead-lettered or discarded
	Topics      map[string]int64 // published rows per topic
	UsualTopics map[string]int64 // with Options.Topic, the published rows per topic that they have without it
	Unroutable  int64            // published rows without a valid topic
	Rows        Rows             // range of the published rows, if row ids are integers
	Order       string           // the column that orders the events of a key
	Oldest      time.Time        // created_at; zero if unknown
	Newest      time.Time

	span   span  // positions of the published rows, if row ids are integers
	newest int64 // the highest reader.Row.At
}

var errMessages = &postgres.FatalError{
	Reason: "logical messages (REPLICATION_MESSAGE_PREFIX) have no row and cannot be replayed, " +
		"and RELAY_AFTER_PUBLISH=keep does not record which rows are published",
	Remedy: resetOffsetsHint,
}

// Survey counts the matching rows. Run does not go past the last row counted here, even if the
// relay publishes more in the meantime.
func (r *Replay) Survey(ctx context.Context) (*Survey, error) {
	if r.o.MessagePrefix != "" {
		return nil, errMessages
	}

	if r.o.AfterPublish != checkpoint.Mark {
		what := "deletes rows once they are published"
		if r.o.AfterPublish == checkpoint.Keep {
			what = "does not record which rows are published"
		}
		return nil, &postgres.FatalError{
			Reason: fmt.Sprintf("a relay with RELAY_AFTER_PUBLISH=%s %s: there is nothing to replay", r.o.AfterPublish, what),
			Remedy: resetOffsetsHint + "; with RELAY_AFTER_PUBLISH=mark future events can be replayed within OUTBOX_RETENTION",
		}
	}

	src, err := openTable(ctx, &r.o, &r.outbox)
	if err != nil {
		return nil, err
	}
	defer src.reader.Close()

	if src.reader.MessagePrefix != "" {
		return nil, errMessages
	}

	s := &Survey{Topics: map[string]int64{}, UsualTopics: map[string]int64{},
		Order: describeOrder(src.reader), span: span{math.MaxInt64, math.MinInt64}}
	var rec router.Record
	err = src.reader.Scan(ctx, src.selection, func(row *reader.Row) error {
		r.count(s, src.reader, row, &rec)
		if rows := s.Published + s.Unpublished; rows%reader.WindowRows == 0 {
			r.o.Line.Set(fmt.Sprintf("%d rows counted", rows), false)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}

	if src.idCursor == nil && s.Published > 0 {
		s.Rows = Rows{strconv.FormatInt(s.span.after+1, 10), strconv.FormatInt(s.span.to, 10)}
	}
	return s, nil
}

// count adds a row to the survey. rec is a buffer.
func (r *Replay) count(s *Survey, rd *reader.Reader, row *reader.Row, rec *router.Record) {
	if !row.Published {
		s.Unpublished++
		return
	}

	if id := row.Event.RowID; rd.Server.Model.OrderedByID() {
		s.span = span{min(s.span.after, id-1), max(s.span.to, id)}
	}

	s.Published++
	s.newest = max(s.newest, row.At)

	if at := time.UnixMicro(row.At); rd.HasCreatedAt() && row.Finite() {
		if s.Oldest.IsZero() || at.Before(s.Oldest) {
			s.Oldest = at
		}
		if at.After(s.Newest) {
			s.Newest = at
		}
	}

	if topic := r.usualTopic(*row.Event); topic != "" {
		s.UsualTopics[topic]++
	}

	if err := r.route(row.Event, rec); err != nil {
		s.Unroutable++
		return
	}
	s.Topics[rec.Topic]++
}

// usualTopic returns the topic that Options.Topic overrides, or "" if there is none.
func (r *Replay) usualTopic(ev outbox.Event) string {
	if r.usual == nil {
		return ""
	}
	ev.Columns = ev.Columns[min(r.usualColumns, len(ev.Columns)):]
	return r.usual.Known(&ev)
}
