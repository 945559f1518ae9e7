package reader

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
)

// A scan reads the table in windows of consecutive row ids, one statement each, so that no snapshot
// holds back vacuum for long. Windows shrink if rows are large, and grow gradually.
const (
	WindowRows      = 20_000 // the most rows that one statement examines
	firstWindowRows = 200
	minWindowRows   = 10
	windowBytes     = 64 << 20
)

// NoTime stands for a NULL or infinite time. It sorts last, as NULL does in PostgreSQL.
const NoTime = math.MaxInt64

// Row is one row of a scan. It is valid until the next row is read.
type Row struct {
	Event       *outbox.Event
	Undecodable bool // Event holds only the columns that could be decoded
	Retried     bool // Event is read from the dead letter that was published in place of the row
	ID          []byte
	At          int64 // the column Reader.Time, in Unix microseconds, or NoTime
	PublishedAt int64 // published_at, in Unix microseconds, or NoTime
	Published   bool
	Excluded    bool
	Rank        int64 // the value of Selection.Rank, or 0
}

// Finite reports whether At is an actual time.
func (r *Row) Finite() bool { return r.At != 0 && r.At != NoTime }

// Selection selects rows by SQL conditions on the alias t. Indexed and Where may be empty.
type Selection struct {
	Indexed   string // a selective condition that an index supports
	Where     string // any other condition
	Published string // sets Row.Published
	Excluded  string // sets Row.Excluded; may be empty
	Rank      string // a bigint that sets Row.Rank; may be empty

	// AsPublished reads complete events as the relay published them, which for a retried dead
	// letter is the copy in the dead-letter table. Otherwise payload and headers are not read.
	AsPublished bool

	// WithCreatedAt also fills Event.CreatedAt, which costs more than Row.At.
	WithCreatedAt bool

	// OnWindow, if set, receives the size of each window but the last, whether or not its rows were selected.
	OnWindow func(rows int)
}

// The first columns of a scan's statement. The event's columns follow.
const (
	columnID = iota
	columnAt
	columnPublishedAt
	columnPublished
	columnExcluded
	columnRank
	leadingColumns
)

type scan struct {
	reader  *Reader
	retried deadletter.RetriedRows
	sql     string // without its WHERE clause
	formats []int16
	row     Row
	id      []byte // backs row.ID
	count   int    // rows in the last window
}

// Scan calls f for every selected row. Rows within a window arrive in no particular order.
func (r *Reader) Scan(ctx context.Context, sel Selection, f func(*Row) error) error {
	s := scan{reader: r}
	if err := s.prepare(ctx, sel); err != nil {
		return err
	}

	for after, last, size := "", "", firstWindowRows; ; {
		more := true
		id, err := strconv.ParseInt(last, 10, 64)
		if err == nil && r.IDType() == "bigint" && s.count > size/2 && id < math.MaxInt64-WindowRows {
			// The previous window had few id gaps, so compute the next one's end instead of querying it.
			last = strconv.FormatInt(id+int64(size), 10)
		} else {
			last, more, err = r.windowEnd(ctx, And(after, sel.Indexed), size)
			if err != nil {
				return err
			}
		}

		upTo := ""
		if more {
			upTo = r.IDOperators().Compare("t."+r.ID, "<=", r.RowID(last))
		}

		bytes, err := s.read(ctx, And(after, upTo, sel.Indexed, sel.Where), f)
		if err != nil {
			return err
		}
		if !more {
			return nil
		}
		if sel.OnWindow != nil {
			sel.OnWindow(size)
		}

		after = r.IDOperators().Compare("t."+r.ID, ">", r.RowID(last))
		fitting := int(min(int64(size)*windowBytes/(bytes+1), WindowRows))
		size = max(min(fitting, 2*size), minWindowRows)
	}
}

// And joins the non-empty conditions.
func And(conditions ...string) string {
	text := "true"
	for _, c := range conditions {
		if c != "" {
			text += " and " + c
		}
	}
	return text
}

func (s *scan) prepare(ctx context.Context, sel Selection) (err error) {
	list := []string{columnID: "null", columnAt: "null", columnPublishedAt: "null", columnPublished: sel.Published,
		columnExcluded: cmp.Or(sel.Excluded, "null"), columnRank: cmp.Or(sel.Rank, "null")}
	// An integer row id needs no extra column, because it is decoded into Event.RowID.
	if !s.reader.Server.Model.HasIntegerID() {
		list[columnID] = "t." + s.reader.ID + "::text"
	}
	if s.reader.Time != "" {
		list[columnAt] = s.reader.timeOf("t") + "::timestamptz"
	}
	if s.reader.Server.HasPublishedAt {
		list[columnPublishedAt] = "t." + postgres.Ident(s.reader.Outbox.Columns.PublishedAt) + "::timestamptz"
	}

	for _, c := range s.reader.Rows.Columns() {
		column := "t." + postgres.Ident(c.Name)
		switch {
		case !sel.WithCreatedAt && s.reader.usedOnlyBy(c.Name, s.reader.Outbox.Columns.CreatedAt):
			column = "null"
		case !s.reader.usedOnlyBy(c.Name, s.reader.Outbox.Columns.Payload, s.reader.Outbox.Columns.Headers):
		case sel.AsPublished:
			// Fetch a large value only if its row was published: an unpublished one can be of any size.
			// Testing the size first avoids evaluating sel.Published again for small values.
			column = fmt.Sprintf("case when coalesce(pg_column_size(%[1]s), 0) < 2048 or %[2]s then %[1]s end", column, sel.Published)
		default:
			column = "null"
		}

		list = append(list, column)
	}

	if sel.AsPublished {
		ctx, cancel := postgres.WithTimeout(ctx)
		defer cancel()
		s.retried, err = deadletter.For(s.reader.Outbox).RetriedRows(ctx, s.reader.Conn, s.reader.Server)
		if err != nil {
			return err
		}
	}

	width := len(list)
	if s.retried.Decoder != nil {
		list = append(list, "retried.*")
		width += 1 + len(s.retried.Decoder.Columns())
	}

	s.formats = make([]int16, width)
	s.formats[columnAt] = pgtype.BinaryFormatCode
	s.formats[columnPublishedAt] = pgtype.BinaryFormatCode
	s.formats[columnRank] = pgtype.BinaryFormatCode
	s.sql = fmt.Sprintf("/* walrelay:rows */ select %s from %s t %s", strings.Join(list, ", "), s.reader.Outbox.Table.SQL(), s.retried.Join)
	return nil
}

// windowEnd returns the id of the size-th row that satisfies the condition, if there is one.
func (r *Reader) windowEnd(ctx context.Context, where string, size int) (id string, found bool, err error) {
	ctx, cancel := postgres.WithTimeout(ctx)
	defer cancel()

	sql := fmt.Sprintf("/* walrelay:window */ select (select t.%[1]s from %[2]s t where %[3]s order by t.%[1]s offset %[4]d limit 1)::text",
		r.ID, r.Outbox.Table.SQL(), where, size-1)
	result := r.Conn.PgConn().ExecParams(ctx, sql, nil, nil, nil, nil)
	for result.NextRow() {
		id = string(result.Values()[0])
		found = result.Values()[0] != nil
	}

	_, err = result.Close()
	return id, found, r.ReadError(err)
}

// read passes one window to f and returns the size of its events.
func (s *scan) read(ctx context.Context, where string, f func(*Row) error) (bytes int64, err error) {
	ctx, cancel := postgres.WithTimeout(ctx)
	defer cancel()

	result := s.reader.Conn.PgConn().ExecParams(ctx, s.sql+" where "+where, nil, nil, nil, s.formats)
	for s.count = 0; err == nil && result.NextRow(); s.count++ {
		s.decode(result.Values())
		bytes += int64(s.row.Event.Size)
		err = f(&s.row)
	}

	if _, err := result.Close(); err != nil {
		return bytes, s.reader.ReadError(err)
	}

	return bytes, err
}

func (s *scan) decode(values [][]byte) {
	end := leadingColumns + len(s.reader.Rows.Columns())
	event, err := s.reader.Rows.Row(values[leadingColumns:end], false)
	id := values[columnID]
	if id == nil {
		s.id = strconv.AppendInt(s.id[:0], event.RowID, 10)
		id = s.id
	}

	retried := len(values) > end && values[end] != nil
	if retried {
		payloadType := event.PayloadType // a dead letter's payload is read as bytea
		event, err = s.retried.Decoder.Row(values[end+1:], false)
		event.PayloadType = payloadType
	}

	s.row = Row{
		Event: event, Undecodable: err != nil, Retried: retried, ID: id,
		At: unixMicros(values[columnAt]), PublishedAt: unixMicros(values[columnPublishedAt]),
		Published: string(values[columnPublished]) == "t", Excluded: string(values[columnExcluded]) == "t",
	}
	if rank := values[columnRank]; rank != nil {
		s.row.Rank = int64(binary.BigEndian.Uint64(rank))
	}
}

// unixMicros converts a timestamptz in binary format to the number that Reader.Micros computes.
func unixMicros(value []byte) int64 {
	const postgresEpoch = 946_684_800_000_000 // 2000-01-01
	if value == nil {
		return NoTime
	}

	micros := int64(binary.BigEndian.Uint64(value))
	if micros == math.MinInt64 { // -infinity
		return 0
	}
	return min(micros, NoTime-postgresEpoch) + postgresEpoch
}
